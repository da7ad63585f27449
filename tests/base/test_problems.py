"""`ProblemSet` keeps the problems of one component listed."""

from serfd.hooks import NodeProblem, ProblemSet

DISK = NodeProblem("file", "the disk is full", "free some space")
JOB = NodeProblem("job", "backup has failed", "run it again", subject="backup", is_outage=True)
JOB_AGAIN = NodeProblem("job", "backup has failed twice", "run it again", subject="backup")


def recording_set():
    calls = []

    def report(problem):
        calls.append(("begin", problem))
        return lambda: calls.append(("end", problem))

    return ProblemSet(report), calls


def test_a_key_has_one_problem_at_a_time():
    problems, calls = recording_set()
    for problem in (JOB, JOB, JOB_AGAIN):
        problems.set("backup", problem)
    problems.set("unknown", None)
    assert problems.current == {"backup": JOB_AGAIN}
    problems.set("backup", None)
    assert calls == [("begin", JOB), ("end", JOB), ("begin", JOB_AGAIN), ("end", JOB_AGAIN)]
    assert problems.current == {}


def test_replacing_all_problems_leaves_those_alone_that_stay():
    problems, calls = recording_set()
    problems.replace([DISK, JOB])
    problems.replace(iter([JOB, JOB_AGAIN, JOB]))
    assert calls == [("begin", DISK), ("begin", JOB), ("end", DISK), ("begin", JOB_AGAIN)]
    problems.replace(())
    assert calls[4:] == [("end", JOB), ("end", JOB_AGAIN)]
