#!/bin/sh
# Install the certificate whose serial the member "ca" has in its tag "cert".
set -eu
tags=$(awk -F '\t' '$1 == "ca" { print $4 }')
wanted=$(printf '%s\n' "$tags" | tr , '\n' | sed -n 's/^cert=\([0-9A-F]*\)$/\1/p')
record=$SERF_SELF_NAME.serial
installed=$(cat "$record" 2> /dev/null || true)
if [ -n "$wanted" ] && [ "$wanted" != "$installed" ]; then
    rm -f "$record" # if the next line fails halfway, the old serial is not installed either
    install-certificate "$wanted"
    echo "$wanted" > "$record"
fi
