"""A job that shuffles between two executors, and prints what `run` checks."""

import os
import socket

from pyspark import SparkContext


def main() -> None:
    with SparkContext() as spark:
        pairs = spark.range(100_000, numSlices=4).map(lambda number: (number % 2, number))
        sums = pairs.reduceByKey(lambda left, right: left + right).collect()
        # A barrier stage runs all its tasks at once, so one on each executor.
        executors = spark.range(2, numSlices=2).barrier()
        pods = executors.mapPartitions(lambda _: [socket.gethostname()]).collect()
        on_volumes = executors.mapPartitions(lambda _: [bool(os.listdir("/shuffle"))]).collect()
    print(f"sums: {sorted(sums)}\npods: {sorted(pods)}\non volumes: {on_volumes}")


if __name__ == "__main__":
    main()
