from tests.system.run_as.border import border, launcher

__all__ = ["border", "launcher"]
