"""gevent and gunicorn."""

import http.client
import os
import socket
import subprocess
import sys

from support import TIMEOUT, in_thread, is_free


def test_greenlets_wait_without_blocking_each_other(script):
    program = script("""
        from gevent import monkey
        monkey.patch_all()
        import gevent
        client, counter = plumeria.Client(), [0]

        def add():
            with client.lock(NAME):
                seen = counter[0]
                time.sleep(0.001)
                counter[0] = seen + 1

        gevent.joinall([gevent.spawn(add) for _ in range(50)], raise_error=True)
        print(counter)
    """)
    assert program.finish() == ["[50]"]


def test_workers_of_gunicorn_with_preload_exclude_each_other(client, name, tmp_path):
    (tmp_path / "counter").write_text("0")
    (tmp_path / "shop.py").write_text(f"""
import os, pathlib, time, plumeria
lock = plumeria.Client(lease=3600).lock({name!r})
with lock:
    counter = pathlib.Path("counter")

@lock
def application(environment, start):
    seen = int(counter.read_text())
    time.sleep(0.005)
    counter.write_text(str(seen + 1))
    start("200 OK", [])
    return [str(os.getpid()).encode()]
""")

    def ask():
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)
        connection.request("GET", "/")
        return int(connection.getresponse().read())

    with socket.create_server(("127.0.0.1", 0)) as listener:
        port, descriptor = listener.getsockname()[1], listener.fileno()
        options = ["--preload", "--workers=3", f"--bind=fd://{descriptor}", "shop"]
        server = subprocess.Popen(
            [sys.executable, "-m", "gunicorn", *options],
            cwd=tmp_path,
            env={**os.environ, "HOME": str(tmp_path)},
            pass_fds=[descriptor],
        )
        try:
            workers = []
            while len(set(workers)) < 3:
                asked = [in_thread(ask) for _ in range(12)]
                workers += [answer.result(TIMEOUT) for answer in asked]
        finally:
            server.terminate()
            assert server.wait(TIMEOUT) == 0
    assert (tmp_path / "counter").read_text() == str(len(workers))
    assert is_free(client, name)
