"""Reads the files that callgrind writes."""

LIBRARY_NAME = "step.so"

# Periodic work is left out for both servers. Valkey does it in its event loop.
PERIODIC_FUNCTION = "serverCron"


def command_line(folder):
    options = ["--instr-atstart=no", "--vgdb=no", "--separate-threads=yes", f"--callgrind-out-file={folder}/out.%p"]
    return ["valgrind", "-q", "--tool=callgrind", *options]


def count_instructions(path):
    """The instructions in a file, without those of the preloaded library and of periodic work."""
    total = 0
    names = {}
    is_library = False
    is_call = False
    callee = ""
    for line in path.read_text(errors="replace").splitlines():
        if line and line[0] in "0123456789+-*":
            fields = line.split()
            cost = int(fields[1]) if len(fields) > 1 else 0
            # The line after `calls=` has the callee's whole cost, which its own lines repeat.
            if is_call and callee == PERIODIC_FUNCTION:
                total -= cost
            elif not is_call and not is_library:
                total += cost
            is_call = False
        elif line.startswith("calls="):
            is_call = True
        elif line.startswith(("ob=", "cob=", "fn=", "cfn=")):
            # A name follows its number only the first time.
            key, text = line.split("=", 1)
            number, _, name = text.partition(" ")
            name = names.setdefault((key.removeprefix("c"), number), name)
            if key == "ob":
                is_library = name.endswith(f"/{LIBRARY_NAME}")
            elif key == "cfn":
                callee = name
    return total
