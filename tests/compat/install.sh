#!/usr/bin/env bash
# Installs the programs that these tests run into the given directory. Needs python3, npm, micromamba, Go, a JDK
# and Maven, and the Debian packages for Go that .ci/run installs.
set -euo pipefail
here=$(dirname "$0")
into=$(realpath -m "${1:?usage: install.sh DIRECTORY}")

python3 -m venv "$into/venv"
"$into/venv/bin/pip" install -q --disable-pip-version-check -r "$here/requirements.txt"
cp "$here/package.json" "$into"
npm install --prefix "$into" --no-package-lock --no-audit --no-fund
"$here/go/install.sh" "$into"
"$here/java/install.sh" "$into"
# With the cache of go/install.sh, the standard library compiles only once.
GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$into/go/cache go build -o "$into/matrix-go" "$here/matrix.go"
micromamba create -q -y -p "$into/traefik" -c conda-forge traefik=3.7.1
# For the return to older servers in tests/extended.
micromamba create -q -y -p "$into/redis62" -c conda-forge redis-server=6.2.6
micromamba create -q -y -p "$into/redis70" -c conda-forge redis-server=7.0.12
# The references of tests/redis.
micromamba create -q -y -p "$into/redis7" -c conda-forge redis-server=7.4.7
micromamba create -q -y -p "$into/redis8" -c conda-forge redis-server=8.8.0
micromamba create -q -y -p "$into/valkey" -c conda-forge valkey-server=9.1.0
