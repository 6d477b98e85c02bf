"""The JSON documents of health checks."""

from typing import Any

from distcron_app.queries.findings import Finding
from distcron_app.queries.json_schema import (
    BOOLEAN,
    COUNT,
    DATETIME,
    STRING,
    Document,
    array,
    enum,
    nullable,
    record,
)

FINDING = Document[Finding](
    code=(STRING, lambda finding: finding.code),
    area=(STRING, lambda finding: finding.area),
    subject=(nullable(STRING), lambda finding: finding.subject or None),
    level=(enum("ok", "warning", "problem"), lambda finding: finding.level),
    text=(STRING, lambda finding: finding.text),
    consequence=(STRING, lambda finding: finding.consequence),
    fix=(STRING, lambda finding: finding.fix),
    outage=(BOOLEAN, lambda finding: finding.is_outage),
)
DIAGNOSIS = record(
    at=DATETIME,
    distcron=STRING,
    healthy=BOOLEAN,
    problems=COUNT,
    warnings=COUNT,
    findings=array(FINDING),
)


def serialize_finding(finding: Finding) -> dict[str, Any]:
    return FINDING.serialize(finding)
