services:
  db:
    image: skein-wordpress:v1
    restart: always
    command:
      - sh
      - -c
      - |
        echo "CREATE DATABASE IF NOT EXISTS blog;" >/tmp/init.sql
        echo "GRANT ALL ON blog.* TO blog IDENTIFIED BY 'blog';" >>/tmp/init.sql
        install -d -o mysql /run/mysqld
        exec mariadbd --user mysql --bind-address 0.0.0.0 --innodb-log-file-size 8M --skip-name-resolve --init-file /tmp/init.sql
    volumes: ["db:/var/lib/mysql"]
  web:
    image: skein-wordpress:v1
    restart: always
    init: true
    user: www-data
    command: php -S 0.0.0.0:8080 -t /usr/share/wordpress
    ports: ["8080:8080"]
    volumes:
      - ./site:/etc/wordpress:ro
      - ./uploads:/usr/share/wordpress/uploads
volumes:
  db:
