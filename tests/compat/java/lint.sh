#!/usr/bin/env bash
# Runs the Checkstyle that install.sh has put into DIRECTORY. That script already denies the compiler's warnings.
set -euo pipefail
here=$(dirname "$0")
into=${1:?usage: lint.sh DIRECTORY}/java

# Maven puts what Checkstyle shares with the program into lib.
java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "$into/linter/*:$into/lib/*" com.puppycrawl.tools.checkstyle.Main \
    -c "$here/checkstyle.xml" "$here/src/main/java" "$here/../../../examples/Connect.java"
