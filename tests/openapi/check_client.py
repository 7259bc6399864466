"""Generates a Python client from the OpenAPI document, and manages a node with it."""

import importlib
import inspect
import io
import pkgutil
import subprocess
import sys
from pathlib import Path

from node import NAME, TOKEN, populated_node

PACKAGE = "rollcall_client"
BCRYPT_HASH = "$2b$04$6pR11ENG7uX1Qhjf1IJUeOwngbmbl8npgyL2tdskSF19vzQRrGZfq"
# Streams never end, the example has no certificates, and the others need more than its name.
SKIPPED_READS = {"messages", "packets", "authority", "device_certificate", "change", "check", "dry_run", "validate"}


def generate_client(node):
    config = Path(__file__).with_name("python-client.yaml")
    command = [sys.executable, "-m", "openapi_python_client", "generate", "--fail-on-warning", "--meta=none"]
    options = [f"--config={config}", f"--path={node.save_document()}", f"--output-path={node.directory / PACKAGE}"]
    subprocess.run(command + options, check=True)
    sys.path.insert(0, str(node.directory))


def import_operations():
    """Returns the generated module of each operation, by its id."""
    api = importlib.import_module(f"{PACKAGE}.api")
    modules = (module.name for module in pkgutil.walk_packages(api.__path__, f"{api.__name__}.") if not module.ispkg)
    return {name.rpartition(".")[2].rstrip("_"): importlib.import_module(name) for name in modules}


def read_everything(document, operations, client):
    """Calls each GET operation, with the example's name for all path parameters, and parses its response."""
    ids = [item["get"]["operationId"] for item in document["paths"].values() if "get" in item]
    for operation_id in sorted(set(ids) - SKIPPED_READS):
        call = operations[operation_id].sync_detailed
        parameters = inspect.signature(call).parameters.values()
        path_values = [NAME for parameter in parameters if parameter.kind != parameter.KEYWORD_ONLY]
        response = call(*path_values, client=client)
        assert response.status_code == 200 and response.parsed is not None, (operation_id, response)


def manage_node(operations, client):
    models = importlib.import_module(f"{PACKAGE}.models")
    file = importlib.import_module(f"{PACKAGE}.types").File

    def call(operation_id, *arguments, status=200, **keywords):
        response = operations[operation_id].sync_detailed(*arguments, client=client, **keywords)
        assert response.status_code == status, (operation_id, response)
        return response.parsed

    policy = models.Policy(effect=models.Effect.DENY, actions=[models.Action.PUB], resources=["secret/#"])
    call("set_policy", "no secrets", body=policy, status=201)
    assert call("policy", "no secrets").resources == ["secret/#"]
    assert [item.name for item in call("policies").items] == [NAME, "no secrets"]
    call("remove_policy", "no secrets", status=204)
    assert call("policy", "no secrets", status=404).type_ == "urn:rollcall:problem:not-found"

    assert call("publish", body=models.Publication(topic="plant/8/pressure", payload="1")).matched
    assert call("session", NAME).subscriptions[0].filter_ == "plant/#"
    assert call("check_sink", "new", body=models.Sink(type_=models.Kind.FILE)).ok
    assert call("nodes").items[0].state == models.NodeStatus.UP

    call("kick", NAME, status=204)
    events = call("events", clientid=NAME).items
    shapes = [models.ConnectedShape, models.SubscriptionShape, models.DisconnectedShape]
    assert all(any(isinstance(event, shape) for event in events) for shape in shapes), events

    user = models.ImportedUser(name="imported", password_hash=BCRYPT_HASH, superuser=False)
    assert call("import", body=models.Import(items=[models.ImportedItemType2(user=user)])).added == 1
    assert call("set_device", NAME, "pump-6", body=models.NewProductDevice(), status=201).device_secret
    report = call("import_devices", NAME, body=file(io.BytesIO(b"pump-7,secret\n")))
    assert [line.device_name for line in report.items] == ["pump-7"]
    assert call("upload", NAME, "2.0", body=file(io.BytesIO(b"\x00\xff")), status=201).size == 2
    assert call("backup").payload.read()


def main():
    with populated_node() as node:
        generate_client(node)
        operations = import_operations()
        package = importlib.import_module(PACKAGE)
        with package.AuthenticatedClient(node.url, TOKEN, raise_on_unexpected_status=True) as client:
            read_everything(node.request("GET", "openapi.json"), operations, client)
            manage_node(operations, client)
    print(f"generated {len(operations)} operations")


if __name__ == "__main__":
    main()
