services:
  db:
    image: skein-servers:v1
    hostname: "db-{{.Task.Slot}}"
    command:
      - bash
      - -ec
      - |
        if [ "$$SKEIN_SLOT" = 1 ] && [ ! -e /var/lib/mysql/grastate.dat ]; then first=--wsrep-new-cluster; fi
        install -d -o mysql /run/mysqld
        exec mariadbd --user=mysql --bind-address=0.0.0.0 --binlog-format=row --innodb-log-file-size=8M \
          --wsrep-on --wsrep-provider=/usr/lib/galera/libgalera_smm.so --wsrep-provider-options=gcache.size=8M \
          --wsrep-cluster-address=gcomm://db-1,db-2,db-3 --wsrep-node-address="$$(hostname -i)" $$first
    volumes: ["data:/var/lib/mysql"]
    deploy: { replicas: 3, placement: { max_replicas_per_node: 1 } }
volumes:
  data:
