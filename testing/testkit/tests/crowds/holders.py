"""Clients that hold a lock while a crowd is present. `outlast` returns what went wrong, or None."""

import http.client
import json
import subprocess
import uuid

from service import CLIENT, HTTP

LEASE = 10


class HttpHolder:
    """Like an HTTP library, it opens another connection when its own is closed or silent."""

    def __init__(self, service, key, *, keeps_connection):
        self.connection = service.connect_http(HTTP)
        service.callback(self.connection.close)
        self.keeps_connection = keeps_connection
        self.was_disconnected = False
        self.key = key
        self.terms = {"request_id": str(uuid.uuid4()), "lease": LEASE}
        grant = self.post("acquire", wait=5, **self.terms)
        assert grant and "token" in grant, f"the holder got {grant}"
        self.token = grant["token"]

    def post(self, route, **body):
        for _ in range(2):
            if not self.keeps_connection:
                self.connection.close()
            try:
                self.connection.request("POST", f"/v1/{route}", json.dumps({"key": self.key, **body}))
                response = self.connection.getresponse()
                self.was_disconnected |= response.will_close and route != "release"
                return json.load(response)
            except (OSError, ValueError, http.client.HTTPException):
                self.was_disconnected = True
                self.connection.close()
        return None

    def outlast(self, crowd_left):
        while not crowd_left.is_set():
            crowd_left.wait(LEASE / 3)
            self.post("renew", token=self.token, **self.terms)
        self.connection.timeout = LEASE
        if self.post("release", token=self.token) == {"released": True}:
            return None
        return "the holder lost its lock" if self.keeps_connection else "the reconnecting holder lost its lock"


class TcpHolder:
    def __init__(self, service, key):
        command = [service.program, "run", "--server", service.address(CLIENT), "--renew", f"--lease={LEASE}", key]
        command += ["--", "sh", "-c", "echo started; cat"]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
        self.process = service.enter_context(process)
        assert process.stdout.readline() == b"started\n", process.stderr.read()

    def outlast(self, crowd_left):
        crowd_left.wait()
        _, errors = self.process.communicate()
        return f"the holder failed: {errors}" if self.process.returncode else None
