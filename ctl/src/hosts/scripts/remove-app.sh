#!/bin/sh
# remove-app.sh APP: undoes `relupctl app setup`, and opens the app's ports. Its user, releases and data stay.
app=$1
units=/etc/systemd/system
own=relupd-app@$app.service
unit=$(sed -n 's/^unit = "\(.*\)"$/\1/p' "/etc/relupd/apps/$app.setup" 2>/dev/null) || true
# Another app may have adopted the unit since, which is what a rename does.
grep -qsF "\`relupctl app setup $app\`" "$units/$unit.d/10-relupd.conf" || unit=$own

for instance in "$unit" "relupd-app-b@$app.service"; do
    case $(systemctl show --property=ActiveState --value "$instance") in
    inactive | failed) ;;
    *)
        echo "$instance is still running; hint: wait until the app is gone from \`relupctl app list\`" >&2
        exit 1
        ;;
    esac
done
systemctl disable --quiet "$own" "$unit" "relupd-redirect@$app.service"
systemctl stop "relupd-run@$app.service"
# An adopted unit keeps the drop-ins that others have written.
rm -f "$units/$unit.d/10-relupd.conf" "$units/$unit.d/20-listen.conf" "$units/relupd.service.d/app-$app.conf"
for template in relupd-app relupd-app-b relupd-run relupd-command; do
    rm -rf "$units/$template@$app.service.d"
done
rm -f "/etc/polkit-1/rules.d/50-relupd-app-$app.rules"
systemctl daemon-reload
systemctl reset-failed "$own" "relupd-app-b@$app.service" 2>/dev/null || true

rm -f "/etc/relupd/apps/$app.redirect" "/run/relupd-redirect/$app.nft"
nft delete table inet "relupd-app-$app" 2>/dev/null || true
rm -f "/etc/relupd/ports/$app.nft"
[ ! -e /etc/relupd/ports.nft ] || nft -f /etc/relupd/ports.nft

variables=/etc/relupd/apps/$app.env
if grep -qsEv '^[[:space:]]*(#|$)' "$variables"; then
    mv --backup=numbered "$variables" "$variables.removed"
    echo "progress: kept the host variables of $app in $variables.removed" >&2
fi
rm -f "$variables" "/etc/relupd/apps/$app.setup"
# This file tells setup that the app is prepared here, so it goes last, and an interrupted run can be repeated.
rm -f "/etc/tmpfiles.d/relupd-app-$app.conf"
sync /etc/relupd/apps /etc/tmpfiles.d "$units"
