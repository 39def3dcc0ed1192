"""The command that `ticketing run` runs: `command.py ID SECONDS STYLE`."""

import os
import signal
import sys
import time

from common import emit, record_pauses, steps

FAILED = 3


def main(name, seconds, style):
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    record_pauses()
    for pause in steps(name, os.environ["TICKETING_FENCE"], os.environ.get("TICKETING_SLOT", 0), float(seconds)):
        time.sleep(pause)
        if signals:
            emit(name, "done stopped")
            return 128 + signal.SIGTERM
    emit(name, "done failed" if style == "fails" else "done succeeded")
    return FAILED if style == "fails" else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
