# The tag moves from Debian's PostgreSQL to a later major version, which cannot read its files.
sql() { (cd ~/vault && skein compose exec -T db psql -v ON_ERROR_STOP=1 -Atc "$1"); }
facts() { container vault db && sql 'SELECT version(), pg_postmaster_start_time(), count(*) FROM orders'; }

# database NAME IMAGE KEYS
database() {
    project "$1" <<END
services:
  db:
    image: $2
    stop_signal: SIGINT
    environment: { PGHOST: 127.0.0.1 }
    healthcheck: { test: [CMD, pg_isready], interval: 2s, start_period: 2m }
    volumes: ['data:/var/lib/postgresql/data']
    $3
volumes: { data: {} }
END
    up
}

# Only the real data can then be the reason for its rejection.
the_new_version_works_without_data() {
    database empty skein-postgres:17 'pull_policy: never'
    eventually prints '^17\.' skein compose exec -T db psql -Atc 'SHOW server_version'
    skein compose down
}

production_has_rows() {
    push skein-postgres:v1 postgres
    echo "$digest" >~/digest
    database vault "$registry/postgres:1" "x-skein: { $automatic }"
    eventually sql 'CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id'
    facts >~/before
    prints '\|1000$' cat ~/before
    lacks 'PostgreSQL 17' cat ~/before
}

the_rehearsal_rejects_the_new_version() {
    push skein-postgres:17 postgres
    look_up vault
    becomes vault rejected 'the rehearsal failed'
    reports vault 'incompatible with server|not compatible with this version'
    eventually is_gone vault-rehearsal
}
production_is_untouched() { facts | diff ~/before - && sql 'UPDATE orders SET id = id + 1'; }
a_later_up_keeps_the_old_version() { digest=$(<~/digest) && keeps_digest vault db; }
a_lookup_of_every_tag_keeps_it_too() { cd ~/vault && prints 'digest was rejected' up --pull always && facts | diff ~/before -; }
a_retry_fails_in_the_same_way() { fails 'rehearsal' skein image update vault --retry && facts | diff ~/before -; }

check the_new_version_works_without_data
check production_has_rows
for name in the_rehearsal_rejects_the_new_version production_is_untouched a_later_up_keeps_the_old_version \
    a_lookup_of_every_tag_keeps_it_too a_retry_fails_in_the_same_way; do
    check $name
done
