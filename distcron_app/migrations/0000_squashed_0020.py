"""An empty step whose name databases have recorded, and on which projects may depend.

It stands in for 0019, which changed only choices that are now in the earlier migrations.
"""

from django.db import migrations


class Migration(migrations.Migration):
    replaces = [("distcron", "0019_rejected_reason")]

    dependencies = [("distcron", "0018_idempotency_keys")]
