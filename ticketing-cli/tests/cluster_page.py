#!/usr/bin/env python3
"""Checks the web UI of a cluster that loses its leader, in a real browser: `cluster_page.py PROGRAM [SCREENSHOTS]`."""

import json
import os
import subprocess
import sys
import time
from pathlib import Path
from urllib.request import urlopen

from local_nodes import LocalNodes
from page import Page
from selenium.webdriver.common.by import By

NODES = (1, 2, 3)


class Cluster(LocalNodes):
    """Three nodes without TLS, on loopback addresses of this process."""

    def __init__(self, program):
        super().__init__(program)
        self.hosts = {node: f"127.{200 + node}.{os.getpid() >> 8 & 255}.{os.getpid() & 255 or 1}" for node in NODES}
        hosts = self.hosts.values()
        self.write_cluster_file([f"{host}:5225" for host in hosts], [f"{host}:5227" for host in hosts])

    def start_nodes(self):
        for node in NODES:
            self.serve(node, "--admin", self.admin(node))
            while "ready" not in (self.dir / f"node{node}.out").read_text():
                assert self.nodes[node].poll() is None, f"node {node} exited"
                time.sleep(0.05)

    def admin(self, node):
        return f"{self.hosts[node]}:5226"

    def leader(self):
        with urlopen(f"http://{self.admin(1)}/api/cluster") as response:
            return json.load(response)["leader"]

    def start(self, subcommand, *arguments):
        servers = ",".join(f"{host}:5225" for host in self.hosts.values())
        command = [self.program, subcommand, "--server", servers, "--wait", "60", *arguments]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)


def history_and_timeline(page):
    page.says("history", "hold released")
    page.at("history-prefix").send_keys("db")
    page.until("only that key", lambda: "report" not in page.at("history").text)
    page.browser.find_element(By.CSS_SELECTOR, "#history .key").click()
    page.says("timeline", "migrate")
    page.says("timeline-remark", "Holds and jobs are known since")
    assert not page.at("ask-break").is_displayed()


def slow_member(page: Page) -> None:
    """The page takes the server's word that a member is slow, whatever the text of its fault."""
    page.browser.execute_script("""
        const realFetch = window.fetch;
        window.fetch = async (path, options) => {
            const response = await realFetch(path, options);
            if (path !== "api/cluster" || !response.ok) return response;
            const cluster = await response.json();
            const slow_members = cluster.members.filter((member) => member.fault).map((member) => member.id);
            return Response.json({ ...cluster, slow_members });
        };
    """)
    page.says("nodes", "slow")


def check(cluster, page, leader, capture):
    page.says("headline", "Any one node can stop")
    page.says("readiness", "Ready")
    page.says("about", f"this is node {leader % 3 + 1} · node {leader} is the leader")
    holder = cluster.start("run", "--label", "migrate", "db", "--", "cat")
    page.says("locks", "migrate")
    waiter = cluster.start("run", "--label", "deploy", "db", "--", "true")
    page.until("a wait of over a second", lambda: page.at("oldest-wait").text.split()[-1] == "s")
    holder.stdin.close()
    assert holder.wait() == 0
    assert waiter.wait() == 0
    assert cluster.start("run", "--once", "1", "--label", "web-1", "report", "--", "true").wait() == 0
    assert cluster.start("acquire", "--label", "keeper", "kept").wait() == 0
    page.says("locks", "keeper")
    page.says("checkpoints", "report")
    page.says("history", "job succeeded")
    history_and_timeline(page)
    page.says("timeline", "wait granted, behind \u2068migrate")
    capture("timeline")
    page.close_dialog()

    cluster.stop(leader)
    page.says("headline", "not safe to stop a node")
    page.says("findings", f"Node {leader} has not responded")
    page.says("readiness", "Needs attention")
    page.says("nodes", "unreachable")
    page.says("history", "migrate")
    page.says("history-remark", f"the events that only node {leader} saw are missing")
    page.says("keys-graph", "gaps have no data")
    page.until("a graph", lambda: page.browser.find_elements(By.CSS_SELECTOR, "#keys-graph polyline"))
    points = page.browser.execute_script("return document.querySelector('#keys-graph polyline').getAttribute('points')")
    assert all(point.endswith(",0.00") for point in points.split()), f"one lock was held throughout: {points}"
    capture("failover")

    page.browser.set_window_size(390, 1800)
    page.until("a phone's layout", lambda: "Lease left" not in page.at("locks-table").text)
    page.says("locks", "keeper")
    capture("phone")
    slow_member(page)


def main():
    with Cluster(Path(sys.argv[1]).resolve()) as cluster:
        cluster.start_nodes()
        assert cluster.start("run", "first", "--", "true").wait() == 0
        leader = cluster.leader()
        page = Page(cluster.admin(leader % 3 + 1))
        cluster.callback(page.browser.quit)
        page.browser.set_window_size(1280, 1600)

        def capture(name):
            if len(sys.argv) > 2:
                page.browser.save_screenshot(f"{sys.argv[2]}/{name}.png")

        check(cluster, page, leader, capture)
    print("Web UI of a cluster: the verdict, history, timeline and graphs passed.")


if __name__ == "__main__":
    main()
