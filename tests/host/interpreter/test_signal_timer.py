"""The timer behind SIGALRM."""

import math
import signal

from serfd.host.interpreter.signal_timer import SignalTimer


def test_set_within_keeps_an_earlier_time_but_not_one_that_has_rung():
    def minutes_left():
        return round(signal.getitimer(signal.ITIMER_REAL)[0] / 600) * 10

    handler, frames = signal.signal(signal.SIGALRM, signal.SIG_DFL), []
    timer = SignalTimer(frames.append)
    try:
        timer.set_within(3600)
        timer.set_within(7200)
        assert minutes_left() == 60
        signal.raise_signal(signal.SIGALRM)
        timer.set_within(7200)
        assert (len(frames), minutes_left()) == (1, 120)
    finally:
        timer.set(math.inf)
        signal.signal(signal.SIGALRM, handler)
