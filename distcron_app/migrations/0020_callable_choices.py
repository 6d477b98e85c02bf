"""An empty step that lets 0021 follow ``000_schema_0020`` without depending on it."""

from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("distcron", "0000_squashed_0020")]
