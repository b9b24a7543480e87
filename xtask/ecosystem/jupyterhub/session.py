"""Writes files from a kernel, stops the user's server, and looks for them from a new one."""

import json
import os
import time
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager

import requests
import websocket

TIMEOUT_SECONDS = 300
ADDRESS = os.environ["HUB_ADDRESS"]
HEADERS = {"Authorization": f"token {os.environ['HUB_TOKEN']}"}
USER = "/hub/api/users/ada"
KERNELS = "/user/ada/api/kernels"


def request(method: str, path: str) -> requests.Response:
    response = requests.request(method, f"http://{ADDRESS}{path}", headers=HEADERS, timeout=TIMEOUT_SECONDS)
    assert response.ok, f"{method} {path}: {response.status_code} {response.text}"
    return response


@contextmanager
def server() -> Iterator[None]:
    """Spawns and stops the user's server. After a failure it stays, for its logs."""
    request("POST", f"{USER}/server")
    lines = request("GET", f"{USER}/server/progress").text.splitlines()
    events = [json.loads(line.removeprefix("data:")) for line in lines if line.startswith("data:")]
    assert events[-1].get("ready"), events
    yield
    request("DELETE", f"{USER}/server")
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while servers := request("GET", USER).json()["servers"]:
        assert time.monotonic() < deadline, f"the server did not stop: {servers}"
        time.sleep(1)


def evaluate(expression: str) -> str:
    """Returns the repr of an expression, which may use `Path`, from a new kernel."""
    url = f"ws://{ADDRESS}{KERNELS}/{request('POST', KERNELS).json()['id']}/channels"
    header = {"msg_id": uuid.uuid4().hex, "msg_type": "execute_request", "session": "test", "version": "5.3"}
    content = {"code": "from pathlib import Path", "silent": False, "user_expressions": {"value": expression}}
    message = {"channel": "shell", "header": header, "parent_header": {}, "metadata": {}, "content": content}
    with closing(websocket.create_connection(url, header=HEADERS, timeout=TIMEOUT_SECONDS)) as channel:
        channel.send(json.dumps(message))
        reply = next(reply for reply in map(json.loads, channel) if reply["msg_type"] == "execute_reply")
    value = reply["content"]["user_expressions"]["value"]
    assert value["status"] == "ok", value
    return str(value["data"]["text/plain"])


def main() -> None:
    request("POST", USER)
    with server():
        evaluate("Path('result').write_text(str(6 * 7)), Path('/tmp/scratch').touch()")
    with server():
        # The file outside the volume is gone only if this is a new container.
        found = evaluate("Path('result').read_text(), Path('/tmp/scratch').exists()")
        assert found == "('42', False)", found
    request("DELETE", USER)


if __name__ == "__main__":
    main()
