"""A page names objects of another kind only to a user who may view those."""

import pytest
from django.urls import reverse

from distcron_app.lifecycle import nodes
from distcron_app.models import ChainLink
from tests.factories import make_node, make_run, make_schedule, make_user
from tests.integration.api_client import client_for

pytestmark = pytest.mark.django_db


@pytest.mark.parametrize("more", [[], ["view_run"]])
def test_the_runs_of_a_retired_node_need_view_run(client, more):
    node, user = make_node(), make_user("view_node", *more)
    make_run(make_schedule("payroll"), "running", node=node)
    nodes.retire(node.pk)
    client.force_login(user)
    for text in (client.get(reverse("distcron:nodes")).text, str(client_for(user)("GET nodes"))):
        assert ("payroll" in text) == bool(more)


@pytest.mark.parametrize("more", [[], ["view_schedule"]])
def test_the_followers_of_a_deleted_schedule_need_view_schedule(client, more):
    parent = make_schedule()
    ChainLink.objects.create(schedule=parent, event="succeeded", follower=make_schedule("payroll"))
    client.force_login(make_user("delete_schedule", *more))
    page = client.get(reverse("distcron:delete_schedule", args=[parent.pk]))
    assert (page.status_code, "payroll" in page.text) == (200, bool(more))
