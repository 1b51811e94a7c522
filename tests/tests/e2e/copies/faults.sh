# Each project first passes a drill, unless its fault is there from the start.
repository=/var/lib/skein/agent/backups

# files NAME BACKUP_KEYS: the application keeps its key in a volume, unless KEY names another path.
files() {
    project "$1" <<END
services:
  app:
    image: box:1
    pull_policy: never
    init: true
    command:
      - sh
      - -c
      - |
        key=${KEY:-/data/key}
        [ -e /data/rows ] || { head -c 4000000 /dev/urandom >/data/rows; echo logo >/uploads/logo; touch \$\$key; }
        [ -e \$\$key ] || { echo cannot decrypt the rows; exit 1; }
        touch /ready; exec sleep 9999
    healthcheck: { test: test -e /ready, interval: 1s, start_period: 1m }
    volumes: ['data:/data', 'uploads:/uploads']
    x-skein: { backup: { schedule: 'off', $2 } }
volumes: { data: {}, uploads: {} }
END
    up
}

# database NAME BACKUP_KEYS: the check connects as an application does, with the password of the secret.
database() {
    project "$1" <<END
services:
  db:
    image: skein-postgres:v1
    pull_policy: never
    stop_signal: SIGINT
    environment: { PGHOST: 127.0.0.1, POSTGRES_PASSWORD_FILE: /run/secrets/password }
    secrets: [password]
    healthcheck: { test: [CMD, pg_isready], interval: 2s, start_period: 2m }
    volumes: ['data:/var/lib/postgresql/data']
    x-skein:
      backup:
        schedule: 'off'
        check:
          - sh
          - -ec
          - |
            read -r PGPASSWORD </run/secrets/password; export PGPASSWORD
            rows=\$\$(psql -h db -Atc 'SELECT count(*) FROM orders')
            echo "found \$\$rows rows"; [ \$\$rows = 1000 ]
        $2
volumes: { data: {} }
secrets: { password: { file: ./password } }
END
    echo right >password
    up
}
sql() { skein compose exec -T db psql -v ON_ERROR_STOP=1 -c "$1"; }
fill() { sql 'DROP TABLE IF EXISTS orders; CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id'; }
dumped() { database ledger "dump: [sh, -ec, '$1']
        load: psql -1 -v ON_ERROR_STOP=1 -f -"; }

# damaged COMMAND...: the command gets the pack with the rows. The pack is repaired afterward.
damaged() {
    local pack result=0
    pack=$(find $repository -path '*/data/*' -type f -size +3M | sed -n 1p)
    cp -a "$pack" ~/pack
    "$@" "$pack"
    detects album 'failed while restoring album_app' || result=1
    cp -a ~/pack "$pack"
    return $result
}
overwrite() { dd if=/dev/zero of="$1" bs=1k seek=2000 count=1 conv=notrunc; }

intact_files_pass() { files album '' && back_up && passes album 'restored and started'; }
a_corrupt_pack() { damaged overwrite; }
a_lost_pack() { damaged rm; }
the_repaired_repository_passes() { passes album 'restored and started'; }
no_backup() { files unsaved '' && detects unsaved 'no backup has /data'; }
an_omitted_volume() { files gallery 'volumes: [data]' && back_up && detects gallery 'no backup has /uploads'; }
a_key_outside_the_volumes() { KEY=/key files safe '' && back_up && detects safe 'cannot decrypt'; }

an_intact_database_passes() { database vault '' && fill && back_up && passes vault; }
a_changed_password() {
    cd ~/vault && sql "ALTER USER postgres PASSWORD 'changed'" && back_up && sql "ALTER USER postgres PASSWORD 'right'" &&
        detects vault 'password authentication failed'
}
deleted_rows() { cd ~/vault && sql 'TRUNCATE orders' && back_up && detects vault 'found 0 rows'; }
an_excluded_log() { database vault 'exclude: [/pg_wal]' && fill && back_up && detects vault pg_wal; }

an_intact_dump_passes() { dumped pg_dump && fill && back_up && passes ledger; }
a_truncated_dump() { dumped 'printf %.3000s "$$(pg_dump)"' && back_up && detects ledger 'found [1-9][0-9]{0,2} rows'; }
a_dump_of_another_database() { dumped 'pg_dump template1' && back_up && detects ledger 'orders.* does not exist'; }

the_alert_has_the_log() {
    eventually prints RestoreDrillFailed skein alert ls
    eventually prints 'cannot decrypt' skein alert ls -o json
    prints 'safe: failed' skein volume ls
    lacks 'firing.*album' skein alert ls
}

for name in intact_files_pass a_corrupt_pack a_lost_pack the_repaired_repository_passes no_backup an_omitted_volume \
    a_key_outside_the_volumes an_intact_database_passes a_changed_password deleted_rows an_excluded_log \
    an_intact_dump_passes a_truncated_dump a_dump_of_another_database the_alert_has_the_log; do
    check $name
done
