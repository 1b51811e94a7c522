"""interface.py PROGRAM: prints the commands, flags, choices, defaults and variables in a program's help as JSON.

A deprecated command or flag may leave the help. Those in the recording are therefore also listed if they still parse.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

RECORDED = json.loads(Path("/run/recorded").read_text() or "{}")


def help_of(command):
    result = subprocess.run([*command.split(), "--help"], capture_output=True, text=True)
    return result.stdout if result.returncode == 0 else ""


def rejects(command, flag):
    result = subprocess.run([*command.split(), flag, "--help"], capture_output=True, text=True)
    # A missing value is reported only for a flag that exists.
    return result.returncode != 0 and "a value is required" not in result.stderr


def notes(label, text):
    """Returns the items of `[label: a, b]`. Those with spaces are prose, which may be reworded."""
    lists = (items.split(", ") for items in re.findall(rf"\[{label}: ([^]]*)]", " ".join(text.split())))
    return [item for items in lists if " " not in "".join(items) for item in items]


def flags(text):
    for syntax, description in re.findall(r"^ {2,6}(-\S+(?: \S+)*)(.*\n(?: {8}.*\n|\n)*)", text, re.M):
        names = re.findall(r"(?<!\S)--?[\w-]+", syntax)
        facts = {"default": value for value in notes("default", description)}
        facts |= {variable.rstrip("="): "variable" for variable in notes("env", description)}
        choices = notes("possible values", description) + re.findall(r"^ +- ([\w-]+)(?::|$)", description, re.M)
        facts |= {choice: "choice" for choice in choices}
        if "<" in syntax:
            facts["value"] = True
        if names[-1] != "--help":
            yield names[-1], facts
            yield from ((name, names[-1]) for name in names[:-1])


def commands(command):
    text = help_of(command)
    if not text:
        return
    skipped = "Examples?|Global options" if " " in command else "Examples?"
    own = dict(flags(re.sub(rf"^(?:{skipped}):\n(?: .*\n|\n)*", "", text, flags=re.M)))
    recorded = RECORDED.get(command, {}).items()
    yield command, own | {flag: facts for flag, facts in recorded if flag not in own and not rejects(command, flag)}
    listing = "".join(re.findall(r"^[\w ]*[Cc]ommands:\n((?: .*\n)+)", text, re.M))
    aliases = {f"{command} {name}" for name in notes("alias(?:es)?", listing)}
    yield from ((alias, {}) for alias in aliases)
    children = {f"{command} {name}" for name in re.findall(r"^  (?!help )([\w-]+)", listing, re.M)}
    children |= {name for name in RECORDED if name.rpartition(" ")[0] == command}
    # A command that has become an alias must keep its flags.
    for child in children - {alias for alias in aliases if not RECORDED.get(alias)}:
        yield from commands(child)


print(json.dumps(dict(commands(sys.argv[1]))))
