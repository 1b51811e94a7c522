#!/bin/sh
case $1 in
    serve) exec gunicorn --preload --bind 0.0.0.0:8000 shop.app ;;
    work) exec python3 -m celery --app shop.app worker --concurrency 2 --without-mingle ;;
    *) exec django-admin "$@" ;;
esac
