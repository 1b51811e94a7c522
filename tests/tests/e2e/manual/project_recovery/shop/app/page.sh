#!/bin/sh
# Shows the image's release, a project file, the database's tables and rows, and the uploads.
printf 'Content-Type: text/plain\r\n\r\n'
cat /release /etc/banner.txt
psql -At -c "SELECT tablename FROM pg_tables WHERE schemaname = 'public'" -c 'TABLE orders' 2>&1
echo uploads
ls /uploads
