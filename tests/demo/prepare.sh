# shellcheck shell=bash disable=SC2154
# Sets up Docker while the binaries compile, and shows the progress of both. Sourced by demo.sh, which defines the
# output functions.

setup_log="$home/logs/setup.log"
compiler_log="$home/logs/compiler.log"

prepare() {
    local setup compiler program
    # The sample service is always compiled, which takes seconds.
    command -v "${CARGO:-cargo}" >/dev/null || stop_with "Rust is missing: see https://rustup.rs"
    if [ -n "${SKEIN_BINARIES:-}" ]; then
        for program in skein skein-master skein-agent; do
            [ -x "$SKEIN_BINARIES/$program" ] \
                || stop_with "$SKEIN_BINARIES has no $program: install the package, or omit SKEIN_BINARIES to compile Skein"
        done
        step "Set up Docker for $("$SKEIN_BINARIES/skein" --version) in $SKEIN_BINARIES"
    else
        step "Set up Docker and compile Skein, which takes some minutes the first time"
    fi
    mkdir -p "$home/logs" "$bin"
    ln -s "$(realpath -m "${SKEIN_BINARIES:-${CARGO_TARGET_DIR:-target}/debug}")"/skein{,-master,-agent} "$bin"
    begin
    : >"$setup_log" >"$compiler_log"
    # Debian's Rust brings a C compiler, rustup does not.
    command -v cc >/dev/null || tests/setup.sh docker
    [ -f "$(cc -print-file-name=libc.a)" ] \
        || stop_with "the sample service needs a static C library: install glibc-static (Fedora, RHEL) or libc6-dev (Debian, Ubuntu)"
    if ! { tests/setup.sh docker && tests/setup.sh images; }; then touch "$home/setup-failed"; fi >"$setup_log" 2>&1 &
    setup=$!
    compile >"$compiler_log" 2>&1 &
    compiler=$!
    trap 'jobs -p | xargs --no-run-if-empty kill 2>/dev/null || true' EXIT
    while runs "$setup" || runs "$compiler"; do
        if [ -e "$home/setup-failed" ]; then break; fi
        show_progress "$compiler"
        sleep 0.2
    done
    show_setup
    [ ! -e "$home/setup-failed" ] || stop_with "the demo needs Docker, see above"
    wait "$compiler" || { show_errors >&2; stop_with "Skein does not compile, see above"; }
    trap - EXIT
    agree_with_docker
    verify "Docker is running and the binaries are ready after TIME" docker_answers
}

# The progress bar is read from the log. With one small test among the targets, Cargo selects the features of
# `make test`, which then reuses this build. Huge pages reduce the compiler's page faults.
compile() {
    local backups=()
    [ -z "${SKEIN_BINARIES:-}" ] || return 0
    # Only agents that run as root take backups.
    [ "$(id -u)" != 0 ] || backups=(--bin skein-volumes)
    MALLOC_CONF=thp:always CARGO_TERM_COLOR=never CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=80 \
        exec "${CARGO:-cargo}" build ${CI:+--locked} --workspace --bin skein --bin skein-master --bin skein-agent "${backups[@]}" --test sample
}

docker_answers() { docker version >/dev/null 2>&1; }
runs() { kill -0 "$1" 2>/dev/null; }

# Lines that the setup has printed since the last call.
setup_lines=0
show_setup() {
    local lines line
    mapfile -t -s "$setup_lines" lines <"$setup_log"
    for line in "${lines[@]}"; do printf '%s   %s\n' "$erase" "${line#setup: }"; done
    setup_lines=$((setup_lines + ${#lines[@]}))
    printf '%s' "$erase"
}

show_progress() {
    local count=''
    show_setup
    # Only a terminal can replace a line.
    if [ -z "$erase" ]; then return 0; fi
    if runs "$1"; then
        count="$(tail -c 1000 "$compiler_log" | grep -aoE '\] [0-9]+/[0-9]+' | tail -n 1 | tr -d '] ' || true)"
        printf '   compiling%s, %s' "${count:+ ${count/\// of } parts}" "$(elapsed)"
    else
        printf '   waiting for Docker, %s' "$(elapsed)"
    fi
}

show_errors() { tr '\r' '\n' <"$compiler_log" | grep -avE '^ *(Building|Compiling|Download|Updating|Locking|$)' | tail -n 40; }
