#!/bin/sh
# enroll-proxy.sh yes|no: has the host's proxy serve every app of the cluster, or disables it and deletes its keys.
# The daemon's user owns the directory, so root does not write there itself.
cd /var/lib/relupd-proxy || exit
if [ "$1" = yes ]; then
    runuser -u relupd -- touch serves-every-app
else
    systemctl disable --quiet --now relupd-proxy.service
    runuser -u relupd -- sh -ec '
        echo global >haproxy.cfg
        rm -f serves-every-app last-good.cfg listed.map listed.certificates
        find . -name "*.pem" -delete -o -name "*.listed" -delete'
fi
