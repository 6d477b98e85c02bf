"""Static file storage with hashed names, so that browsers can cache files indefinitely."""

from django.contrib.staticfiles.storage import ManifestStaticFilesStorage

__all__ = ["HashedFiles"]


class HashedFiles(ManifestStaticFilesStorage):
    """Fall back to plain names, so that pages work before ``collectstatic`` has run."""

    def stored_name(self, name: str) -> str:
        is_collected = self.hash_key(self.clean_name(name)) in self.hashed_files
        return super().stored_name(name) if is_collected else name
