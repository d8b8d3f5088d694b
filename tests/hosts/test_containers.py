"""docs/guides/containers.md and the first lines of the Containerfile, with Podman."""

import re

import images
from hosts import Case
from manual import replaced, sample

PAGE = "guides/containers"


class Containers(Case):
    def setUp(self) -> None:
        super().setUp()
        (self.host,) = self.add_hosts(1, flags=images.FLAGS)
        if refusal := images.set_up_podman(self.host):
            self.skipTest(refusal)

    def test_compose_starts_a_cluster_and_a_member_keeps_its_data_in_a_volume(self) -> None:
        host = self.host
        build_dev = sample(PAGE, "docker build").splitlines()[0]
        host.run("cd /checkout\n" + replaced(build_dev, "docker", "podman"))
        host.run("podman tag registry.example.org/plumeria-dev docker.io/library/plumeria-dev")
        host.run("systemctl start podman.socket")
        host.export("DOCKER_HOST=unix:///run/podman/podman.sock")
        up = replaced(sample(PAGE, "docker compose"), "docker compose", "docker-compose").strip()
        host.run(f"cd /checkout\n{up} --no-build --pull never")
        lock = "run hello -- printenv LOCK_TOKEN"
        host.run(f"lockctl --endpoints 127.0.0.1:7101 {lock}")
        host.run("curl --fail 127.0.0.1:7180 | grep '<html'")
        other = "podman run --rm --network container_default --env LOCK_ENDPOINTS=plumeria:7101 --entrypoint lockctl"
        host.run(f"{other} plumeria-dev {lock}")
        host.run("cd /checkout; docker-compose -f contrib/container/compose.yaml down")

        build, *run = re.findall(r"^#   (.*)", images.CONTAINERFILE, re.MULTILINE)
        start = replaced("\n".join(run), "podman run", "podman run --detach --name member")
        host.run(f"cd /checkout\n{build}")
        host.write("plumeria.toml", 'id = 1\ncluster = "1=127.0.0.1:7101"\ndata-dir = "/var/lib/plumeria"\n')
        job = "lockctl --endpoints 127.0.0.1:7101 --connect-timeout 3m run --once-per 365d report -- echo ran"
        for is_first, metrics in ((True, ""), (False, "--env 'LOCK_SERVER_METRICS_LISTEN=[::1]:7112'")):
            host.run(start.replace("--detach", f"--detach {metrics}"))
            if is_first:
                host.run("lockctl --endpoints 127.0.0.1:7101 init")
            self.assertEqual("ran" in host.run(job).splitlines(), is_first)
            host.run("podman healthcheck run member; podman exec member id --user | grep -x 10001")
            check = '''bash -c "$(podman inspect --format '{{index .Config.Healthcheck.Test 3}}' member)"'''
            self.assertIn("refused", host.fails(f"LOCK_SERVER_METRICS_LISTEN=127.0.0.1:1 {check}"))
            host.run("podman stop member; podman wait member | grep -x 0; podman rm member")
