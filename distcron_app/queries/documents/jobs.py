"""The JSON document of a registered job."""

from distcron_app.jobs.conversion import Parameter
from distcron_app.jobs.registry import Job
from distcron_app.queries.json_schema import BOOLEAN, STRING, Document, array, nullable

# Default values are omitted because they can contain secrets.
_PARAMETER = Document[Parameter](
    name=(STRING, lambda parameter: parameter.name),
    type=(STRING, lambda parameter: parameter.type.kind),
    required=(BOOLEAN, lambda parameter: parameter.is_required),
    help=(STRING, lambda parameter: parameter.help),
)
JOB = Document[Job](
    name=(STRING, lambda job: job.name),
    summary=(STRING, lambda job: job.summary),
    parameters=(array(_PARAMETER), lambda job: _PARAMETER.serialize_all(job.parameters)),
    accepts_extra=(BOOLEAN, lambda job: job.accepts_extra),
    permission=(nullable(STRING), lambda job: job.permission),
    defined_in=(STRING, lambda job: job.source),
)
