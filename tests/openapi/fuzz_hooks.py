"""Schemathesis hooks that lead generated requests to existing entries, and keep the node's connections local."""

import schemathesis
from node import NAME

NAME_PARAMETERS = {"name", "clientid", "product_key", "device_name", "version"}
# Nothing listens on this port in the test's network namespace.
CLOSED_ADDRESS = "127.0.0.1:9"
URL_SCHEMES = {"kafka": "kafka", "kafka_source": "kafka", "postgres": "postgres", "bridge": "mqtt"}


@schemathesis.hook
def before_call(context, case, kwargs):
    use_existing_names(case.path_parameters or {})
    if case.path.startswith("/api/v1/sinks/") and isinstance(case.body, dict):
        use_local_urls(case.body)


def use_existing_names(parameters):
    """Replaces about half of the names in a path, because a random one only ever gets a 404."""
    for key in NAME_PARAMETERS & parameters.keys():
        if len(str(parameters[key])) % 2 == 1:
            parameters[key] = NAME


def use_local_urls(sink):
    """Replaces the addresses that a sink would connect to. Without TLS, it cannot ask for AWS credentials either."""
    for field in ("url", "token_url"):
        if isinstance(sink.get(field), str):
            sink[field] = f"{URL_SCHEMES.get(str(sink.get('type')), 'http')}://{CLOSED_ADDRESS}"
