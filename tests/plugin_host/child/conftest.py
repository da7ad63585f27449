from tests.end_to_end.conftest import agents

__all__ = ["agents"]
