"""Checks the responses to the guide's three sentences, of which the first two mean the same."""

import json
import math
import sys

cat, kitten, rates = (json.loads(line)["embedding"] for line in sys.stdin)
assert len(cat) == 384 and math.isclose(math.hypot(*cat), 1, abs_tol=1e-4), cat
similar, unrelated = (sum(a * b for a, b in zip(cat, other, strict=True)) for other in (kitten, rates))
print(f"cosine similarity: {similar:.2f} and {unrelated:.2f}")
assert similar > 0.5 and unrelated < 0.2
