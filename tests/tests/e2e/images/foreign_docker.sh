#!/bin/bash
# Imitates `docker` on a laptop of another architecture with a container builder, whose image test machines cannot
# download. A build without --load succeeds and changes nothing, and `save` finds no variant without --platform.
# It must be in the first directory of PATH.

PATH=${PATH#*:}
case "$*" in
'build --help') echo '      --load   Shorthand for "--output=type=docker"' ;;
build*' --load '*)
    for argument; do [ "$argument" = --load ] || kept+=("$argument"); done
    docker "${kept[@]}"
    ;;
build*) echo 'WARNING: Build result will only remain in the build cache.' >&2 ;;
"save --platform=linux/$(dpkg --print-architecture) "*) docker save "${@:3}" ;;
# Its daemon runs in a virtual machine, whose files skein cannot read.
'image inspect'*) docker "$@" | sed 's,"UpperDir": "/,&vm/,' ;;
save*) echo 'unable to create manifests file' >&2 && exit 1 ;;
*) docker "$@" ;;
esac
