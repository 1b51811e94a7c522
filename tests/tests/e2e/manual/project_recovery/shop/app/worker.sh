#!/bin/sh
# Like many applications, this one initializes an empty database. Loading a dump does not drop its table.
while sleep 1; do
    echo "SELECT 'CREATE TABLE opened_empty ()' WHERE to_regclass('orders') IS NULL \gexec" | psql
done
