"""What programs do with the official Python client: python3 client.py KUBECONFIG"""

import sys

from kubernetes import client, config, dynamic, watch
from kubernetes.client import ApiException

config.load_kube_config(sys.argv[1])
core, apps = client.CoreV1Api(), client.AppsV1Api()
HERE = "default"


def refusal(call, *arguments, **options):
    """The status of a call that must be refused."""
    try:
        call(*arguments, **options)
    except ApiException as error:
        return error.status
    raise AssertionError(f"{call.__name__} was not refused")


def config_map(name, **data):
    return client.V1ConfigMap(metadata=client.V1ObjectMeta(name=name, labels={"by": "python"}), data=data)


# Typed objects.
made = core.create_namespaced_config_map(HERE, config_map("one", a="1"))
assert made.metadata.uid and made.metadata.creation_timestamp.tzinfo
assert refusal(core.create_namespaced_config_map, HERE, config_map("one")) == 409
made.data["b"] = "2"
changed = core.replace_namespaced_config_map("one", HERE, made)
assert changed.data == {"a": "1", "b": "2"}
assert refusal(core.replace_namespaced_config_map, "one", HERE, made) == 409
patched = core.patch_namespaced_config_map("one", HERE, {"data": {"a": None}})
assert patched.data == {"b": "2"}
dry = core.patch_namespaced_config_map("one", HERE, {"data": {"b": "3"}}, dry_run="All")
assert dry.data["b"] == "3" and core.read_namespaced_config_map("one", HERE).data["b"] == "2"
assert refusal(core.read_namespaced_config_map, "none", HERE) == 404

# Pages.
for number in range(7):
    core.create_namespaced_config_map(HERE, config_map(f"page-{number}"))
names, token = [], None
while True:
    page = core.list_namespaced_config_map(HERE, label_selector="by=python", limit=3, _continue=token)
    names += [item.metadata.name for item in page.items]
    token = page.metadata._continue
    if not token:
        break
assert names == ["one"] + [f"page-{number}" for number in range(7)]

# A watch that is taken up again where another one ended.
start = core.list_namespaced_config_map(HERE).metadata.resource_version
core.create_namespaced_config_map(HERE, config_map("two"))
core.patch_namespaced_config_map("two", HERE, {"data": {"x": "y"}})
core.delete_namespaced_config_map("two", HERE)


def events(since, count):
    seen = []
    options = {"resource_version": since, "timeout_seconds": 180}
    for event in (watcher := watch.Watch()).stream(core.list_namespaced_config_map, HERE, **options):
        seen.append((event["type"], event["object"].metadata.name, event["object"].metadata.resource_version))
        if len(seen) == count:
            watcher.stop()
    return seen


first = events(start, 1)
rest = events(first[-1][2], 2)
assert [event[:2] for event in first + rest] == [("ADDED", "two"), ("MODIFIED", "two"), ("DELETED", "two")]

# Server-side apply, and a kind that the client learns of at run time.
found = dynamic.DynamicClient(client.ApiClient())
widgets = found.resources.get(api_version="example.com/v1", kind="Widget")
widget = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "py"}, "spec": {"size": 1}}
applied = widgets.server_side_apply(widget, name="py", namespace=HERE, field_manager="python")
assert applied.spec.color == "red" and applied.metadata.managedFields[0].operation == "Apply"
widget["spec"]["size"] = 2
assert refusal(widgets.server_side_apply, widget, name="py", namespace=HERE, field_manager="other") == 409
forced = {"field_manager": "other", "force_conflicts": True}
assert widgets.server_side_apply(widget, name="py", namespace=HERE, **forced).spec.size == 2
assert refusal(widgets.create, {**widget, "metadata": {"name": "bad"}, "spec": {"size": 0}}, namespace=HERE) == 422
status = {"metadata": {"name": "py"}, "status": {"size": 2}}
assert widgets.status.patch(status, namespace=HERE, content_type="application/merge-patch+json").status.size == 2
assert [item.metadata.name for item in widgets.get(namespace=HERE).items] == ["py"]
widgets.delete("py", namespace=HERE)

# Delete options.
labels = {"app": "py"}
template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "example/c"}]}}
spec = {"selector": {"matchLabels": labels}, "template": template}
deployment = apps.create_namespaced_deployment(HERE, {"metadata": {"name": "py"}, "spec": spec})
wrong = client.V1DeleteOptions(preconditions=client.V1Preconditions(uid="another"))
assert refusal(apps.delete_namespaced_deployment, "py", HERE, body=wrong) == 409
right = client.V1DeleteOptions(
    propagation_policy="Foreground", preconditions=client.V1Preconditions(uid=deployment.metadata.uid)
)
apps.delete_namespaced_deployment("py", HERE, body=right)
assert apps.read_namespaced_deployment("py", HERE).metadata.finalizers == ["foregroundDeletion"]
core.delete_collection_namespaced_config_map(HERE, label_selector="by=python")
assert not core.list_namespaced_config_map(HERE, label_selector="by=python").items
