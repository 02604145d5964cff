"""Validate RO-Crates with roc-validator, without network access.

`python validate_ro_crate.py DIRECTORY PROFILE …` prints the findings for each pair of arguments as JSON.

This is a separate script, because the validator changes logging and rdflib for the whole process. The RO-Crate 1.3
context comes from the `rocrate` package. The 1.1 context is the same, except for the four terms that the changelog of
the profiles lists.
"""

import json
import sys
from importlib.metadata import distribution
from pathlib import Path
from typing import Any
from unittest.mock import patch

import requests
from rocrate_validator import services

TERMS_OF_1_1 = {
    "ComputationalWorkflow": "https://bioschemas.org/ComputationalWorkflow",
    "FormalParameter": "https://bioschemas.org/FormalParameter",
    "input": "https://bioschemas.org/ComputationalWorkflow#input",
    "output": "https://bioschemas.org/ComputationalWorkflow#output",
}
LATEST_CONTEXT = json.loads(Path(str(distribution("rocrate").locate_file("rocrate/data/ro-crate.jsonld"))).read_bytes())
CONTEXTS = {
    LATEST_CONTEXT["@id"]: LATEST_CONTEXT,
    "https://w3id.org/ro/crate/1.1/context": {"@context": LATEST_CONTEXT["@context"] | TERMS_OF_1_1},
}


def fake_request(_: object, method: str, url: str, *_more: Any, **_named: Any) -> requests.Response:
    response = requests.Response()
    response.url, response.status_code = url, 200 if url in CONTEXTS else 404
    response.headers["Content-Type"] = "application/ld+json"
    response._content = json.dumps(CONTEXTS.get(url)).encode()
    return response


def validate_crate(directory: str, profile: str) -> list[str]:
    result = services.validate({"rocrate_uri": directory, "profile_identifier": profile, "no_cache": True})
    return [str(issue.message) for issue in result.get_issues()]


if __name__ == "__main__":
    with patch.object(requests.Session, "request", fake_request):
        sys.stdout.write(json.dumps([*map(validate_crate, sys.argv[1::2], sys.argv[2::2])]) + "\n")
