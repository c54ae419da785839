#!/usr/bin/env bash
# count.sh: count.sh KEY HOST/PORT... increments the key and prints the new value
set -u
key=$1
shift
token=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')

for attempt in 1 2 3 4 5; do
    for node in "$@"; do
        reply=$(
            exec 2>/dev/null 3<>"/dev/tcp/$node" || exit
            printf 'ONCE %s INCR %s\n' "$token" "$key" >&3
            IFS= read -r -t 5 line <&3 && printf '%s' "${line%$'\r'}"
        )
        case $reply in
            :*) echo "${reply#:}"; exit 0 ;;
            # No reply, or a temporary error: retry.
            '' | -UNKNOWNRESULT* | -CLUSTERDOWN* | -TRYAGAIN* | -LOADING* | -BUSY* | -READONLY*) ;;
            *) echo "$0: $reply" >&2; exit 1 ;;
        esac
    done
    sleep "$attempt"
done
echo "$0: outcome unknown; the key was incremented at most once" >&2
exit 1
