#!/usr/bin/env bash
# Runs a subcommand of go on this module, with its downloads and its build cache in DIRECTORY/go.
set -euo pipefail
into=$(realpath -m "${1:?usage: go.sh DIRECTORY SUBCOMMAND ARGUMENT...}")/go
cd "$(dirname "$0")"

export GOBIN=$into GOCACHE=$into/cache GOMODCACHE=$into/modules
# Both libraries are very large, and compile faster without optimization and with less garbage collection.
GOGC=400 go "$2" -modcacherw -buildvcs=false -gcflags='github.com/...=-N -l -dwarf=false' -ldflags=-w "${@:3}"
