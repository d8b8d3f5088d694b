"""Renders the chart with `helm template`, which does not contact a cluster."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from pathlib import Path

import yaml

from builds import CHECKOUT, cache

DIRECTORY = CHECKOUT / "contrib/kubernetes"
CHART = DIRECTORY / "plumeria"
CERT_MANAGER = {"enabled": True, "issuerRef": {"name": "locks-ca"}, "caSecretName": "trust"}


class Refused(Exception):
    pass


def scratch():
    """A temporary directory on disk, because a member rejects an in-memory data directory."""
    return tempfile.TemporaryDirectory(dir=cache("chart"))


def helm(*arguments, values=None):
    result = subprocess.run(
        ["helm", *map(str, arguments)],
        input=json.dumps(values or {}),
        env={**os.environ, "KUBECONFIG": os.devnull},
        capture_output=True,
        text=True,
    )
    if result.returncode:
        raise Refused(result.stdout + result.stderr)
    return result.stdout


def parse(text):
    """Returns the objects of a manifest by "KIND/NAME"."""
    found = [it for it in yaml.safe_load_all(text) if it]
    objects = {f"{it['kind']}/{it['metadata']['name']}": it for it in found}
    assert len(objects) == len(found), "two objects have the same name"
    return objects


def released():
    return parse(Path(__file__).with_name("manifest-0.1.2.yaml").read_text())


def render(values=None, release="plumeria", chart=CHART, version="1.28.0"):
    arguments = ["--namespace", "team", "--kube-version", version, "--values", "-"]
    return parse(helm("template", release, chart, *arguments, values=values))


def install(values=None, release="plumeria", installed=None):
    """Returns the objects and notes from installing into a namespace that already contains the `installed` objects.

    `helm template` neither looks up objects nor prints notes. So this renders a copy of the chart, in which
    `lookup` reads the values, and the notes are an object.
    """
    cluster = {}
    for it in (installed or {}).values():
        kind = cluster.setdefault(it["apiVersion"], {}).setdefault(it["kind"], {"team": {}})
        kind["team"][it["metadata"]["name"]] = it
    with scratch() as directory:
        copy = shutil.copytree(CHART, Path(directory) / "plumeria")
        checks, notes = copy / "templates/_checks.tpl", copy / "templates/NOTES.txt"
        lookup = r"\(lookup (.*)\) -}}"
        checks.write_text(re.sub(lookup, r"(dig \1 (dict) $.Values.global.cluster) -}}", checks.read_text()))
        (copy / "templates/notes.yaml").write_text(
            '{{- define "notes" }}' + notes.read_text() + "{{ end }}\n"
            'kind: Notes\nmetadata: {name: notes}\ntext: {{ include "notes" . | toJson }}\n'
        )
        objects = render({**(values or {}), "global": {"cluster": cluster}}, release, copy)
    return objects, objects.pop("Notes/notes")["text"]


def pod_spec(workload):
    return workload["spec"]["template"]["spec"]


def container(workload):
    (only,) = pod_spec(workload)["containers"]
    return only


def variables(workload):
    return {it["name"]: it.get("value") for it in container(workload)["env"]}
