"""Creates a Dask cluster, scales it to two workers, and computes on both."""

import socket

import dask.array
from dask_kubernetes.operator import KubeCluster, make_cluster_spec
from distributed import Client

TIMEOUT_SECONDS = 300
SIDE = 1000


def compute(client: Client) -> None:
    count = SIDE * SIDE
    matrix = dask.array.arange(count, chunks=count // 10).reshape(SIDE, SIDE)
    total = (matrix + matrix.T).sum().compute()
    assert total == count * (count - 1), total

    # The second worker must fetch this result from the first.
    first, second = client.nthreads()
    source = client.submit(socket.gethostname, workers=[first])
    pods = client.submit(lambda other: {other, socket.gethostname()}, source, workers=[second]).result()
    assert len(pods) == 2 and all(pod.startswith("sum-default-worker-") for pod in pods), pods
    print(f"sum {total} on {sorted(pods)}")


def main() -> None:
    spec = make_cluster_spec("sum", image="example/dask:1", n_workers=1)
    # The operator's defaults are `dask-scheduler` and `dask-worker`, which this version of Dask lacks.
    for role in ("scheduler", "worker"):
        container = spec["spec"][role]["spec"]["containers"][0]
        container["command"] = ["dask"]
        container["args"][0] = role

    cluster = KubeCluster(custom_cluster_spec=spec, resource_timeout=TIMEOUT_SECONDS, quiet=True)
    with cluster, Client(cluster) as client:
        client.wait_for_workers(1, timeout=TIMEOUT_SECONDS)
        cluster.scale(2)
        client.wait_for_workers(2, timeout=TIMEOUT_SECONDS)
        compute(client)
        logs = cluster.get_logs()
        assert sum("Start worker at" in log for log in logs.values()) == 2, logs


if __name__ == "__main__":
    main()
