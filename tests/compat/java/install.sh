#!/usr/bin/env bash
# Fetches the libraries and compiles the program into DIRECTORY/java. Needs Maven and a JDK, 17 or later.
set -euo pipefail
here=$(dirname "$0")
into=${1:?usage: install.sh DIRECTORY}/java
mkdir -p "$into"

if ! cmp -s "$here/pom.xml" "$into/fetched.xml"; then
    rm -rf "${into:?}"/{fetched.xml,lib,linter}
    # Maven writes beside the project's file.
    cp "$here/pom.xml" "$into"
    MAVEN_OPTS="${MAVEN_OPTS:-} -XX:TieredStopAtLevel=1 -XX:+UseSerialGC" mvn --batch-mode --quiet \
        --file "$into/pom.xml" -Dmaven.repo.local="$into/repository" dependency:copy-dependencies@{lib,linter}
    mv "$into/pom.xml" "$into/fetched.xml"
fi

rm -rf "$into/new"
cp -r "$here/src/main/resources" "$into/new"
javac -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -Xlint:all -Werror -cp "$into/lib/*" -d "$into/new" \
    "$here"/src/main/java/applications/*.java "$here/../../../examples/Connect.java"
rm -rf "$into/classes"
mv "$into/new" "$into/classes"
