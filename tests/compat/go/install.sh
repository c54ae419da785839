#!/usr/bin/env bash
# Builds DIRECTORY/go/applications. Needs the version of Go that go.mod names.
set -euo pipefail

"$(dirname "$0")/go.sh" "${1:?usage: install.sh DIRECTORY}" install .
