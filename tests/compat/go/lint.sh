#!/usr/bin/env bash
# Lints the Go module, and reuses what install.sh has compiled in DIRECTORY.
set -euo pipefail
here=$(dirname "$0")

gofmt -d "$here" | diff /dev/null -
"$here/go.sh" "${1:?usage: lint.sh DIRECTORY}" vet ./...
