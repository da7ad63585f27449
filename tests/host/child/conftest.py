from tests.system.conftest import agents

__all__ = ["agents"]
