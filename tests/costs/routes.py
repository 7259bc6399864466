"""Makes a request for each route of the OpenAPI document, with one or two of its fields at their maximum."""

import json
from dataclasses import dataclass
from urllib.parse import quote, urlencode

from nodes import MAX_MEMORY_BYTES, MIB
from packets import MAX_CASE_SECONDS, one_or_two

NAME = "costly"
MAX_PARAMETER_BYTES = 30_000
MAX_SCHEMA_DEPTH = 5
# A JSON parser refuses a depth of 128.
MAX_NESTING = 120
# The first size that a route does not refuse as too large is its maximum.
BODY_SIZES = [size * MIB - (64 << 10) for size in (32, 16, 8, 2)] + [200 << 10, 12 << 10]
# What a node charges for a body: see "HTTP requests" in docs/reference/resource-use.md.
CHARGED_BYTES_PER_BYTE = 4
CHARGED_BYTES_PER_VALUE = 160
VALUES_OF_PUNCTUATION = {b",": 1, b":": 1, b"[": 3, b"{": 3}
MAX_CHARGED_BYTES = MAX_MEMORY_BYTES // 4
# What the schemas cannot say about a valid body.
VALID_FIELDS = {
    "/api/v1/publish": {"topic": NAME},
    "/api/v1/block-rules/{name}": {"client_id": NAME},
    "/api/v1/sinks/{name}": {"type": "file", "messages": [NAME]},
    "/api/v1/shared-groups/{name}": {"filter": NAME},
}


@dataclass(frozen=True)
class Field:
    """A place in a request. In a body, `path` has the keys and `0` for an array's item."""

    location: str
    path: tuple
    shape: str

    def __str__(self):
        return f"{self.location} {'.'.join(map(str, self.path))} {self.shape}".replace("  ", " ")


class Schemas:
    def __init__(self, document):
        self.named = document["components"]["schemas"]

    def variants(self, schema):
        """Returns the alternatives that a schema allows, without references."""
        if "$ref" in schema:
            return self.variants(self.named[schema["$ref"].rpartition("/")[2]])
        if parts := schema.get("oneOf") or schema.get("anyOf") or schema.get("allOf"):
            return [variant for part in parts for variant in self.variants(part) if variant.get("type") != "null"]
        return [schema]

    def usual(self, schema, depth=0):
        """Returns a small value with only the required fields."""
        schema = self.variants(schema)[0]
        if "enum" in schema:
            return schema["enum"][0]
        if has_type(schema, "object"):
            required = schema.get("required", []) if depth < MAX_SCHEMA_DEPTH else []
            return {key: self.usual(schema["properties"][key], depth + 1) for key in required}
        simple = {"array": [], "boolean": False, "integer": 1, "number": 1, "string": NAME}
        return next((value for name, value in simple.items() if has_type(schema, name)), 0)

    def fields(self, schema, path=()):
        """Yields each field with its schema."""
        for variant in self.variants(schema) if len(path) <= MAX_SCHEMA_DEPTH else []:
            yield Field("body", path, "usual"), variant
            is_open = "type" not in variant or variant.get("additionalProperties")
            if has_type(variant, "string") and "enum" not in variant:
                yield Field("body", path, "length"), variant
            if has_type(variant, "array"):
                yield Field("body", path, "items"), variant
                yield from self.fields(variant.get("items") or {}, (*path, 0))
            if is_open:
                yield Field("body", path, "keys"), variant
                yield Field("body", path, "nesting"), variant
            for key, child in variant.get("properties", {}).items():
                yield from self.fields(child, (*path, key))
        if not path:
            # Many routes ignore a key that they do not know, but they have to read it.
            yield Field("body", ("unknown",), "items"), {}


def has_type(schema, name):
    declared = schema.get("type")
    return name in declared if isinstance(declared, list) else name == declared


class RouteCase:
    def __init__(self, route, chosen):
        self.route = route
        self.group = route.name
        # An array comes after its item, which it repeats.
        self.chosen = sorted(chosen, key=lambda field: (-len(field.path), str(field)))
        self.name = f"{route.name}: {' + '.join(sorted(map(str, chosen)))}"
        self.sent_bytes = self.charged_bytes = 0

    async def send(self, node):
        route = self.route
        sizes = BODY_SIZES if any(field.location == "body" for field in self.chosen) else BODY_SIZES[-1:]
        for size in sizes:
            body = route.body(self.chosen, size)
            target = route.target(self.chosen)
            status, _ = await node.request(route.method, target, body, route.content_type, MAX_CASE_SECONDS)
            self.sent_bytes = len(body)
            # A server that refuses a body may close the connection before its answer is read.
            if status not in (0, 413):
                value_count = sum(body.count(sign) * values for sign, values in VALUES_OF_PUNCTUATION.items())
                charge = CHARGED_BYTES_PER_BYTE * len(body) + CHARGED_BYTES_PER_VALUE * value_count
                self.charged_bytes = min(charge, MAX_CHARGED_BYTES)
                return

    async def undo(self, node):
        if self.route.method == "PUT":
            await node.request("DELETE", self.route.target(self.chosen))


class Route:
    def __init__(self, method, path, operation, schemas):
        self.method = method.upper()
        self.path = path
        self.name = f"{self.method} {path}"
        self.schemas = schemas
        self.parameters = [each for each in operation.get("parameters", []) if each["in"] in ("path", "query")]
        content = operation.get("requestBody", {}).get("content", {"application/json": None})
        self.content_type, self.media = next(iter(content.items()))
        self.schema_of = {}
        for field, schema in schemas.fields(self.media["schema"]) if self.media else []:
            self.schema_of.setdefault(field, schema)

    def fields(self):
        parameters = [Field(each["in"], (each["name"],), "length") for each in self.parameters]
        return parameters + [field for field in self.schema_of if field.shape != "usual"]

    def target(self, chosen):
        largest = {field.path[0] for field in chosen if field.location != "body"}
        path, query = self.path, {}
        for parameter in self.parameters:
            name = parameter["name"]
            value = self.schemas.usual(parameter["schema"])
            if name in largest:
                value = parameter["schema"].get("maximum", 10**9) if value == 1 else "x" * MAX_PARAMETER_BYTES
            if parameter["in"] == "path":
                path = path.replace(f"{{{name}}}", quote(str(value)))
            elif name in largest or parameter.get("required"):
                query[name] = value
        return f"{path}?{urlencode(query)}" if query else path

    def body(self, chosen, size):
        if not self.media:
            return b""
        if self.content_type != "application/json":
            return b"x,x\n" * (size // 4)
        fields = [field for field in chosen if field.location == "body"]
        root = [self.schemas.usual(self.media["schema"])]
        if isinstance(root[0], dict):
            root[0] |= VALID_FIELDS.get(self.path, {})
        for field in fields:
            is_repeated = any(field.path[: len(other.path)] == other.path for other in fields if other != field)
            self.enlarge(root, field, min(size // 2, 60_000) if is_repeated else size // len(fields))
        return encode(root[0])

    def enlarge(self, root, field, size):
        parent, key = root, 0
        for depth, next_key in enumerate(field.path):
            if not isinstance(parent[key], list if next_key == 0 else dict):
                parent[key] = [] if next_key == 0 else {}
            parent, key = parent[key], next_key
            usual = self.schemas.usual(self.schema_of.get(Field("body", field.path[: depth + 1], "usual"), {}))
            if key == 0 and not parent:
                parent.append(usual)
            elif key != 0:
                parent.setdefault(key, usual)
        parent[key] = self.largest(field, parent[key], size)

    def largest(self, field, present, size):
        schema = self.schema_of[field]
        if field.shape == "length":
            return "x" * min(size, schema.get("maxLength", size))
        if field.shape == "keys":
            return {f"{number:x}": 0 for number in range(size // 11)}
        if field.shape == "nesting":
            nested = json.loads("[" * MAX_NESTING + "]" * MAX_NESTING)
            return {NAME: [nested] * (size // (2 * MAX_NESTING + 1))}
        item = present[0] if isinstance(present, list) and present else self.schemas.usual(schema.get("items") or {})
        return [item] * min(size // (len(encode(item)) + 1), schema.get("maxItems", size))


def encode(value):
    return json.dumps(value, separators=(",", ":")).encode()


def all_routes(document):
    schemas = Schemas(document)
    paths = document["paths"].items()
    return [Route(method, path, each, schemas) for path, operations in paths for method, each in operations.items()]


def all_cases(document):
    return [RouteCase(route, chosen) for route in all_routes(document) for chosen in one_or_two(route.fields())]


def longest_pages(document):
    """Returns a target for each list, which an operator may read after any input."""
    limit = Field("query", ("limit",), "length")
    lists = [route for route in all_routes(document) if route.method == "GET" and limit in route.fields()]
    return [route.target([limit]) for route in lists]
