"""Turns the OpenAPI document into a Markdown page, so that the site's search finds the routes."""

import json
from collections.abc import Iterator
from typing import Any

Node = dict[str, Any]
CONSTRAINTS = {
    "default": "default",
    "minimum": "at least",
    "maximum": "at most",
    "minLength": "length at least",
    "maxLength": "length at most",
    "minItems": "count at least",
    "maxItems": "count at most",
    "pattern": "matches",
}


def page(document: Node) -> str:
    lines = [
        "# HTTP routes\n",
        "`lockctl serve` provides these routes. [The guide](../docs/clients/http.md) shows how to use them safely, and",
        "[the reference](../docs/reference/http.md) has the rules for tokens, statuses and retries.",
        "This page is generated from the [OpenAPI document](../lockctl/http/openapi.json).",
    ]
    for path, methods in sorted(document["paths"].items()):
        for method, operation in methods.items():
            lines += [f"\n## {method.upper()} {path}\n", *route(operation, document["components"])]
    lines.append("\n## Types")
    for name, schema in sorted(document["components"]["schemas"].items()):
        lines += [f"\n### {name}\n", *item("JSON", schema)]
    return "\n".join(lines) + "\n"


def route(operation: Node, components: Node) -> Iterator[str]:
    def resolve(node: Node) -> Node:
        *_, kind, name = node.get("$ref", "/").split("/")
        return components[kind][name] if name else node

    yield f"{operation['summary']} {operation.get('description', '')}\n"
    for parameter in map(resolve, operation.get("parameters", [])):
        label = f"`{parameter['name']}` ({parameter['in']}{', required' if parameter.get('required') else ''})"
        yield from item(label, parameter["schema"] | parameter)
    for body in operation.get("requestBody", {}).get("content", {}).values():
        yield from item("Body", body["schema"])
    yield "\nResponses:\n"
    for status, response in operation["responses"].items():
        response = resolve(response)
        for media, body in response["content"].items():
            label = f"**{status}**" if media == "application/json" else f"**{status}** (`{media}`)"
            yield from item(label, body["schema"] | response)


def item(label: str, schema: Node, indent: str = "") -> Iterator[str]:
    """Yields a list item for a value, and nested items for its fields."""
    limits = "".join(f", {text} `{json.dumps(schema[key])}`" for key, text in CONSTRAINTS.items() if key in schema)
    yield f"{indent}- {label}: {type_name(schema)}{limits}. {schema.get('description', '')}"
    yield from fields(schema, indent + "  ")


def fields(schema: Node, indent: str) -> Iterator[str]:
    for name, field in schema.get("properties", {}).items():
        yield from item(f"`{name}`" + ("" if name in schema.get("required", []) else " (optional)"), field, indent)
    for key in ("allOf", "anyOf", "oneOf"):
        for part in schema.get(key, []):
            yield from fields(part, indent)
    if "items" in schema:
        yield from fields(schema["items"], indent)


def type_name(schema: Node) -> str:
    if "$ref" in schema:
        name = schema["$ref"].split("/")[-1]
        return f"[{name}](#{name.lower()})"
    if "enum" in schema:
        return " or ".join(f"`{json.dumps(value)}`" for value in schema["enum"])
    for key, word in (("allOf", " and "), ("anyOf", " or "), ("oneOf", " or ")):
        if key in schema:
            return word.join(map(type_name, schema[key]))
    names = schema["type"] if isinstance(schema["type"], list) else [schema["type"]]
    return " or ".join(f"array of {type_name(schema['items'])}" if name == "array" else name for name in names)
