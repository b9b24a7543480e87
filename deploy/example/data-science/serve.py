"""Responds to a POST of text with its embedding. The argument is the directory of all-MiniLM-L6-v2."""

import json
import signal
import socket
import sys
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
import onnxruntime
from tokenizers import Tokenizer

MAX_BODY_BYTES = 65536

options = onnxruntime.SessionOptions()
# The default is a thread for each of the node's cores, whatever the pod requests.
options.intra_op_num_threads = 1
model = onnxruntime.InferenceSession(f"{sys.argv[1]}/onnx/model.onnx", options)
tokenizer = Tokenizer.from_file(f"{sys.argv[1]}/tokenizer.json").compile()


def embed(text: str) -> list[float]:
    """Returns the mean of the tokens' vectors, scaled to length 1."""
    tokens = tokenizer.encode(text)
    ids = np.array([tokens.ids], dtype=np.int64)
    mask = np.array([tokens.attention_mask], dtype=np.int64)
    inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
    mean = model.run(None, inputs)[0][mask == 1].mean(axis=0)
    return [round(float(value), 6) for value in mean / np.linalg.norm(mean)]


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or int(length) > MAX_BODY_BYTES:
            self.send_error(HTTPStatus.BAD_REQUEST, f"Content-Length must be 0 to {MAX_BODY_BYTES}")
            return
        text = self.rfile.read(int(length)).decode(errors="replace")
        body = json.dumps({"pod": socket.gethostname(), "embedding": embed(text)}).encode() + b"\n"
        self.send_response(HTTPStatus.OK)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


# A container's first process ignores a signal that it has no handler for.
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8080), Handler).serve_forever()
