"""Listeners are called in order, and may come and go at any moment."""

from serfd.agent.listeners import Listeners


def test_a_listener_that_removes_itself_makes_no_other_miss_the_call():
    listeners, heard = Listeners(), []
    remove = listeners.add(lambda _: remove())
    listeners.add(heard.append)
    listeners.call("news")
    assert (heard, len(listeners)) == (["news"], 1)


def test_removing_twice_removes_one_of_two_equal_listeners_once():
    listeners, heard = Listeners(), []
    remove = listeners.add(heard.append, lambda: heard.append("removed"))
    listeners.add(heard.append)
    remove()
    remove()
    listeners.call("news")
    assert heard == ["removed", "news"]
