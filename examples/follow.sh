#!/usr/bin/env bash
# follow.sh: follow.sh PREFIX FILE [COUNT] prints changes, and stops after COUNT of them
set -u
prefix=$1 file=$2 count=${3:--1}
from=$(cat "$file" 2>/dev/null) || from=0

coproc nc 127.0.0.1 7238
nc=$COPROC_PID
exec 3<&"${COPROC[0]}" 4>&"${COPROC[1]}"
trap 'kill "$nc" 2>/dev/null' EXIT

line='' type='' key='' value=''

# Reads one line into the named variable.
next() {
    IFS= read -r "$1" <&3 || { echo "$0: connection lost; run again to resume" >&2; exit 1; }
    printf -v "$1" '%s' "${!1%$'\r'}"
}

printf 'FEED PREFIX %s FROM %s\n' "$prefix" "$from" >&4
next line
[[ $line == +OK ]] || { echo "$0: $line" >&2; exit 1; }
while (( count != 0 )); do
    next line
    [[ $line == '>4' ]] || { echo "$0: $line" >&2; exit 1; }
    next revision; next type; next key; next value
    revision=${revision#:}
    if [[ $type == +mark ]]; then
        echo "$revision" >"$file"
        continue
    fi
    echo "${type#+} ${key#+} ${value#+}"
    echo "$(( revision - 1 ))" >"$file"
    (( count-- ))
done
