#!/bin/sh
# Write a backup into a directory, and keep the newest 56: two weeks, at four a day. See docs/deploying.md.
# It needs `pyraft` on the PATH, PYRAFT_ADMIN and the secret.
#
#   sh backup.sh DIRECTORY
set -eu
directory=${1:?name the directory of the backups}

# A new name each time: the backup of a cluster that was emptied by mistake must not replace a good one.
pyraft backup "$directory/shop-$(date -u +%Y%m%dT%H%M%SZ).backup"

# These lines are reached only after a success. The last removes what a killed backup has left.
cd "$directory"
printf '%s\n' shop-*.backup | sort -r | tail -n +57 | xargs -r rm --
find . -maxdepth 1 -name 'shop-*.backup.*.part' -mtime +0 -delete
