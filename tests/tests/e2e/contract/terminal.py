"""terminal.py [--hidden] ANSWER COMMAND...: runs a command on a pseudo-terminal, and prints whether it prompted.

The answer is typed ahead, and a command has prompted if it has read it. That depends on neither timing nor wording.
With --hidden, it is typed once the command has disabled the echo. The screen goes to standard error.
"""

import fcntl
import os
import select
import subprocess
import sys
import termios

CTRL_D = b"\x04"
LOCAL_MODES = 3


def is_readable(descriptor, timeout):
    return bool(select.select([descriptor], [], [], timeout)[0])


def main(arguments):
    awaits_no_echo = arguments[0] == "--hidden"
    answer, *command = arguments[awaits_no_echo:]
    line = f"{answer}\n".encode()
    user, terminal = os.openpty()
    if not awaits_no_echo:
        os.write(user, line)
        is_readable(terminal, None)
    process = subprocess.Popen(
        command, stdin=terminal, stdout=terminal, stderr=terminal,
        start_new_session=True, preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
    )
    while process.poll() is None or is_readable(user, 0):
        if awaits_no_echo and not termios.tcgetattr(terminal)[LOCAL_MODES] & termios.ECHO:
            os.write(user, line + CTRL_D)
            awaits_no_echo = False
        if is_readable(user, 0.05):
            sys.stderr.buffer.write(os.read(user, 4096))
    print("no prompt" if awaits_no_echo or is_readable(terminal, 0) else "prompted")
    return process.returncode


sys.exit(main(sys.argv[1:]))
