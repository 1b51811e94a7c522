name: shop
# Connects each client to a command.
x-serve: &serve >-
  $$s = IO::Socket::INET->new(LocalPort => 5000, Listen => 9, ReuseAddr => 1); $$SIG{CHLD} = "IGNORE";
  while ($$c = $$s->accept) { fork or do { open STDIN, "<&", $$c; open STDOUT, ">&", $$c; exec @ARGV } }
services:
  postgres:
    image: skein-postgres:v1
    stop_signal: SIGINT
    environment: { POSTGRES_DB: shop }
    ports: ["5432:5432"]
    volumes: ["postgres:/var/lib/postgresql/data"]
  mariadb:
    image: skein-databases:v1
    environment: { SERVE: *serve }
    command:
      - sh
      - -c
      - >-
        install -d -o mysql /run/mysqld /data;
        set -- --user=mysql --datadir=/data --innodb-log-file-size=4M --innodb-buffer-pool-size=16M;
        test -e /data/ready || { mariadb-install-db "$$@" && sync && touch /data/ready; };
        perl -MIO::Socket::INET -e "$$SERVE" -- mariadb --skip-column-names --unbuffered mysql &
        exec mariadbd "$$@"
    ports: ["5433:5000"]
    volumes: ["mariadb:/data"]
  sqlite:
    image: skein-databases:v1
    stop_signal: SIGKILL
    # By default, SQLite does not sync the deletion of its journal, so any power loss can undo its last commit.
    command: [perl, -MIO::Socket::INET, -e, *serve, --, sqlite3, -bail, -cmd, .timeout 10000,
      -cmd, PRAGMA synchronous = EXTRA, /data/shop.db]
    ports: ["5434:5000"]
    volumes: ["sqlite:/data"]
volumes:
  postgres: &replicated { x-skein: { replicated: true, size: 80M } }
  mariadb: *replicated
  sqlite: *replicated
