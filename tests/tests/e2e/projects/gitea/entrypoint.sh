#!/usr/bin/env bash
# Like the official images: initializes an empty data directory, and drops root's privileges.
set -eu

if [ "$1" = postgres ]; then
    export PGDATA=/var/lib/postgresql/data PATH="/usr/lib/postgresql/15/bin:$PATH"
    user=(setpriv --reuid postgres --regid postgres --init-groups)
    if [ ! -e "$PGDATA/PG_VERSION" ]; then
        chown postgres "$PGDATA"
        echo "$PASSWORD" >/tmp/password
        "${user[@]}" initdb --no-sync --encoding UTF8 --pwfile /tmp/password
        echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
    fi
    exec "${user[@]}" postgres -h '*' -k /tmp
fi

if [ ! -e /data/conf/app.ini ]; then
    mkdir -p /data/conf
    cat >/data/conf/app.ini <<END
APP_NAME = Forge
[server]
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = postgres
HOST = db:5432
NAME = postgres
USER = postgres
PASSWD = $PASSWORD
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
END
    chown -R www-data /data
fi
exec setpriv --reuid www-data --regid www-data --init-groups gitea web
