"""A client that reaches only the manual's HAProxy prints what the manual shows."""

import shlex
from collections.abc import Iterator

import pytest

import balancers
from deployment import Deployment, deploy
from launcher import TIMEOUT, until
from samples import sample
from shown_output import matches


@pytest.fixture
def deployment() -> Iterator[Deployment]:
    with deploy() as deployment:
        deployment.operate("init", "locks/bootstrap-code")
        deployment.primary()
        # The page shows member 1 as the primary.
        deployment.operate("members", "promote", "1")
        deployment.primary()
        yield deployment


def test_the_page_shows_the_status_through_one_address(deployment: Deployment) -> None:
    balancers.start(deployment, "roundrobin")
    until(lambda: set(balancers.states(deployment, "roundrobin")) == {"UP"}, "all members are in use")
    command, shown = sample(balancers.PAGE, "$ ", "text").removeprefix("$ ").split("\n", 1)

    def prints_the_shown_output() -> bool:
        client = deployment.client("status", deployment.variables(balancers.PORTS["roundrobin"]), *shlex.split(command))
        printed = client.communicate(timeout=TIMEOUT)[0] + deployment.log("status")
        print(printed)
        return matches(shown, printed)

    # The primary's report about the other members can be 10 s old.
    until(prints_the_shown_output, "the output that the page shows", interval=2, seconds=20)
