#!/bin/sh
# Starts PostgreSQL as its official image does: an empty volume first gets a database with the name $POSTGRES_DB.
# Authentication is disabled, because only tests run this image.
set -eu
if [ ! -s "$PGDATA/PG_VERSION" ]; then
    initdb --username=postgres --auth=trust --encoding=UTF8 --no-locale
    echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
    if [ -n "${POSTGRES_DB:-}" ]; then
        echo "CREATE DATABASE \"$POSTGRES_DB\"" | postgres --single postgres
    fi
fi
exec postgres -c 'listen_addresses=*'
