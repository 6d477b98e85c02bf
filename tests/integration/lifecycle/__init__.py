import pytest

pytest.register_assert_rewrite(f"{__name__}.lifecycle_cases", f"{__name__}.pruning_cases")
