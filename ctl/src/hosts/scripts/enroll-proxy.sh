#!/bin/sh
# enroll-proxy.sh yes|no: has the host's proxy serve every app of the cluster, or stops and disables it.
# The daemon's user owns the directory, so root does not write there itself.
file=/var/lib/relupd-proxy/serves-every-app
if [ "$1" = yes ]; then
    runuser -u relupd -- touch "$file"
else
    systemctl disable --quiet --now relupd-proxy.service
    runuser -u relupd -- rm -f "$file"
fi
