#!/usr/bin/env python3
"""What an operator does with the page of `ticketing serve --admin`, in a real browser.

    page.py PROGRAM

Needs Debian's packages chromium, chromium-driver and python3-selenium.
"""

import json
import os
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

from selenium.webdriver import Chrome, ChromeOptions
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.ui import Select, WebDriverWait

PATIENCE = 60
TOKEN = "for öperators of this test"
READ_TOKEN = "for monitoring in this test"


class Server:
    """`ticketing serve`, which has its endpoint at the same address each time that it is started."""

    def __init__(self, program, directory):
        self.log = directory / "log"
        token = directory / "token"
        token.write_text(TOKEN)
        with socket.create_server(("127.0.0.3", 0)) as free:
            self.admin = "127.0.0.3:%d" % free.getsockname()[1]
        self.command = [program, "serve", "--listen", "127.0.0.2:0", "--admin", self.admin, "--admin-token-file", token]
        (directory / "read-token").write_text(READ_TOKEN)
        self.command += ["--admin-read-token-file", directory / "read-token"]
        self.command += ["--state-dir", directory / "state"]
        self.start()

    def start(self):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, stdout=subprocess.PIPE, stderr=log, text=True)
        self.address = re.fullmatch(r"ticketing: ready on (.*):(\d+)\n", self.process.stdout.readline()).groups()

    def stop(self):
        self.process.terminate()
        self.process.wait(PATIENCE)

    def acquire(self, wait, keys):
        """Asks for locks over a connection of its own. They outlive it."""
        client = socket.create_connection(self.address, PATIENCE)
        frames = [struct.pack(">cBBQ", b"A", wait, 250, owner) + key.encode() + b"\n" for owner, key in enumerate(keys, 1)]
        client.sendall(b"0" * 43 + b"\n" + b"".join(frames))
        answers = client.makefile("rb")
        assert answers.readline().startswith(b"sha256 ")
        return answers

    def acquire_labeled(self, key: str, label: str) -> socket.socket:
        """Sends one extended acquire, which waits while the returned socket is open."""
        client = socket.create_connection(self.address, PATIENCE)
        label_field, key_field = (bytes([len(text)]) + text for text in (label.encode(), key.encode()))
        body = struct.pack(">QI16sHHB", 1, 0, os.urandom(16), 0, 250, 250) + label_field + b"\1" + key_field
        with client.makefile("rb") as replies:
            replies.readline()
            client.sendall(b"0" * 43 + b" AB\n" + struct.pack(">cH", b"A", len(body)) + body)
            assert replies.read(1) in (b"A", b"Q")
        return client


class Page:
    def __init__(self, address):
        options = ChromeOptions()
        options.binary_location = "/usr/bin/chromium"
        for argument in ["--headless=new", "--no-sandbox", "--disable-dev-shm-usage", "--window-size=1280,900"]:
            options.add_argument(argument)
        self.browser = Chrome(service=Service("/usr/bin/chromedriver"), options=options)
        self.browser.get("http://%s/" % address)

    def at(self, name):
        return self.browser.find_element(By.ID, name)

    def keys(self):
        # In one step: rows come and go.
        script = "return [...document.querySelectorAll('#locks .key')].map((key) => key.textContent)"
        return self.browser.execute_script(script)

    def until(self, what, holds):
        def seen(_):
            return holds()

        WebDriverWait(self.browser, PATIENCE).until(seen, "never seen: " + what)

    def says(self, name, text):
        self.until("%r in #%s" % (text, name), lambda: text in self.at(name).text)

    def press(self, *keys):
        """What has the focus gets it."""
        self.browser.switch_to.active_element.send_keys(*keys)

    def close_dialog(self):
        # The dialog grows while it loads, so a click could miss its buttons.
        self.at("close").send_keys(Keys.ENTER)
        self.wait_until_closed()

    def wait_until_closed(self):
        """The browser fires a dialog's `close` event later. Until then, the URL has the key, and a reload opens it."""
        self.until("the URL without the key", lambda: "#key=" not in self.browser.current_url)

    def wait_until_broken(self, text):
        self.says("done", text)
        self.wait_until_closed()


def token(page):
    for given, seen in [("another token", "rejected"), (TOKEN, "")]:
        page.until("a question for the token", page.at("token").is_displayed)
        page.press(given, Keys.ENTER)
        page.says("token-fault", seen)
    page.says("keys", "55")
    page.browser.refresh()
    page.says("keys", "55")


def pages_and_search(page):
    names = ["job/%02d" % number for number in range(55)]
    page.says("readiness", "Ready")
    page.until("the first page", lambda: page.keys() == names[:50])
    page.at("next").click()
    page.until("the second page", lambda: page.keys() == names[50:])
    page.at("previous").click()
    page.until("the first page again", lambda: page.keys() == names[:50])
    page.at("prefix").send_keys("job/1")
    page.until("what begins so", lambda: page.keys() == names[10:20])
    Select(page.at("order")).select_by_value("queue")
    page.until("what most wait for", lambda: page.keys()[:1] == ["job/17"])


def break_a_lock(page, server, waiting):
    """By the keyboard alone, from the search on."""
    page.at("order").send_keys(Keys.TAB, Keys.NULL)
    page.until("the first key has the focus", lambda: page.browser.switch_to.active_element.text == "job/17")
    page.press(Keys.ENTER)
    page.says("lock-waiting", "1 waiter")
    page.at("ask-break").send_keys(Keys.ENTER)
    page.press("Ada", Keys.TAB)
    page.press("its host is gone", Keys.ENTER)
    page.wait_until_broken("Broke the lock job/17")
    assert waiting.read(1) == b"A", "who waits gets the lock"
    def told():
        lines = server.log.read_text().splitlines(keepends=True)
        return [line for line in lines if "lock broken by an operator" in line and line.endswith("\n")]

    page.until("the log's line", told)
    [line] = told()
    assert "Ada" in line and "its host is gone" in line and "key=job/17" in line, line


def storage_fault(page, server):
    (server.log.with_name("state") / "checkpoints.new").mkdir()
    job = [server.command[0], "run", "--server", ":".join(server.address), "--once", "1", "unsaved", "--", "true"]
    assert subprocess.run(job, capture_output=True).returncode != 0
    page.says("findings", "It cannot save checkpoints")
    page.says("readiness", "Needs attention")


def restart(page, server):
    server.stop()
    page.says("trouble", "Showing data from ")
    shutil.rmtree(server.log.with_name("state"))
    server.start()
    page.until("news", lambda: not page.at("trouble").is_displayed())
    page.says("keys", "0")


def submit_break(page: Page) -> None:
    """Breaks the only lock in the table."""
    page.says("readiness", "Ready")
    page.browser.find_element(By.CSS_SELECTOR, "#locks .danger").click()
    page.at("reason").send_keys("test", Keys.ENTER)


def unusual_keys(page: Page, server: Server) -> None:
    page.browser.refresh()
    keys = {key: key for key in [".", "..", "<b>a+b&%2e#?/break", "हिन्दी", "می\u200cروم"]}
    keys["a\u200d\u202e\\u{9}"] = r"a\u{200d}\u{202e}\u{5c}u{9}"
    for key, shown in keys.items():
        assert server.acquire(0, [key]).read(1) == b"A"
        page.until(shown, lambda shown=shown: page.keys() == [shown])
        submit_break(page)
        page.wait_until_broken("Broke the lock")
    page.says("range", "No locks are held")


def labels(page: Page, server: Server) -> None:
    with server.acquire_labeled("k", "<i>holder</i>\n\u202e"), server.acquire_labeled("k", "<i>waiter</i>&amp;"):
        holder, waiter = r"<i>holder</i>\u{a}\u{202e}", "<i>waiter</i>&amp;"
        page.says("locks", holder)
        page.at("label").send_keys("nobody")
        page.says("range", "No held locks match")
        page.at("label").send_keys(Keys.BACKSPACE * len("nobody"), "HOLDER")
        page.says("locks", holder)
        page.says("queues", holder)
        page.says("queues", waiter)
        page.browser.find_element(By.CSS_SELECTOR, "#locks .key").click()
        page.says("lock-facts", holder)
        page.says("lock-waiters", waiter)
        assert not page.browser.find_elements(By.TAG_NAME, "i")
        page.close_dialog()


def key_links(page: Page, server: Server) -> None:
    key = "a+b&c#%20/é"
    assert server.acquire(0, [key]).read(1) == b"A"
    page.until("the key", lambda: key in page.keys())
    home = page.browser.current_url
    page.browser.find_element(By.XPATH, f"//*[@id='locks']//button[text()='{key}']").click()
    link = page.browser.current_url
    page.close_dialog()
    assert page.browser.current_url == home
    for show in (lambda: page.browser.get(link), page.browser.refresh):
        show()
        page.says("lock-key", key)
        page.says("lock-facts", "Token")
    page.until("the permission to break", page.at("ask-break").is_displayed)
    page.at("ask-break").send_keys(Keys.ENTER)
    page.at("reason").send_keys("test", Keys.ENTER)
    page.wait_until_broken("Broke the lock")


def read_only_token(page: Page) -> None:
    def sign_in(token: str) -> None:
        page.until("the sign-in dialog", lambda: page.browser.find_elements(By.CSS_SELECTOR, "#token-dialog[open]"))
        page.press(token, Keys.ENTER)
        page.until("the lock", lambda: page.keys() == ["k"])

    page.browser.execute_script("sessionStorage.removeItem('token')")
    page.browser.refresh()
    sign_in(READ_TOKEN)
    page.says("read-only", "Read-only")
    page.browser.find_element(By.CSS_SELECTOR, "#locks .key").click()
    page.says("lock-facts", "<i>holder</i>")
    assert not any(button.is_displayed() for button in page.browser.find_elements(By.CLASS_NAME, "danger"))
    page.close_dialog()
    page.at("change-token").click()
    sign_in(TOKEN)
    submit_break(page)
    page.wait_until_broken("Broke the lock k")
    page.says("history", "<i>holder</i>")


def sharing(page: Page, server: Server) -> None:
    def acquire(*arguments: str) -> subprocess.Popen[bytes]:
        command = [server.command[0], "acquire", "--server", ":".join(server.address), "--wait", "200", *arguments]
        return subprocess.Popen(command, stdout=subprocess.DEVNULL)

    for limit, label in [("3", "lenient"), ("2", "strict")]:
        assert acquire("--limit", limit, "--label", label, "gpu").wait() == 0
    waiters = [acquire("--limit", "3", "--label", "third", "gpu")]
    try:
        page.says("queues", "2 holders · blocked by \u2068strict")
        page.says("locks", "slot 1, limit 2 · blocks the queue")
        page.says("range", " holds shown")
        for _ in range(3):
            assert acquire("--shared", "catalog").wait() == 0
        waiters.append(acquire("catalog"))
        page.says("queues", "blocked by 3 holders")
        waiters.append(acquire("--label", "set", "--key", "gpu", "spare"))
        page.says("locks", "reserved for a multi-key acquire that needs gpu")
        page.says("queues", "spare")
        page.browser.find_element(By.XPATH, "//*[@id='locks']//button[text()='spare']").click()
        page.says("lock-waiters", "set")
        page.close_dialog()
        page.browser.find_element(By.XPATH, "//*[@id='locks']//button[text()='gpu']").click()
        page.says("lock-holders", "strict")
        page.browser.find_elements(By.CSS_SELECTOR, "#lock-holders .danger")[1].send_keys(Keys.ENTER)
        page.at("reason").send_keys("test", Keys.ENTER)
        assert waiters[0].wait(PATIENCE) == 0
    finally:
        for waiter in waiters:
            waiter.kill()
            waiter.wait()
    page.wait_until_broken("Broke the lock gpu")
    page.until("the other holders", lambda: all(name in page.at("locks").text for name in ["lenient", "third"]))


def jobs(page: Page, server: Server) -> None:
    page.says("checkpoints-remark", "None")
    names = [f"job/{number:02}" for number in range(25)]
    entries = [{"key": name, "number": 42, "time": 1796040000, "label": "<i>web-1</i>:77"} for name in names]
    command = [server.command[0], "checkpoints", "import", "-", "--admin", server.admin]
    export = json.dumps({"checkpoints": [{"key": "<i>new</i>", "number": 0}, *entries]})
    subprocess.run([*command, "--admin-token-file", server.log.with_name("token")], input=export, text=True, check=True)
    for text in ["<i>new</i> ok never", "job/18", "2026-", "<i>web-1</i>:77"]:
        page.says("checkpoints", text)
    assert not page.browser.find_elements(By.TAG_NAME, "i")
    page.says("checkpoints-remark", "26 of at most 100,000")
    assert not page.at("job-problems").is_displayed()
    page.at("next-jobs").click()
    page.says("checkpoints", "job/24")
    page.at("job-prefix").send_keys("job/0")
    page.until("the search result", lambda: re.findall(r"job/\d+", page.at("checkpoints").text) == names[:10])


def job_problems(page: Page, server: Server) -> None:
    def rows() -> list[list[str]]:
        script = "return [...document.querySelectorAll('#checkpoints tr')].map((row) => [...row.cells].map((cell) => cell.textContent))"
        return page.browser.execute_script(script)

    def shows(keys: list[str]) -> None:
        page.until(f"the jobs {keys}", lambda: [row[0] for row in rows()] == keys)

    ran = {"number": 1796040000, "time": 1796040003, "label": "web-2"}
    failure = {"count": 3, "time": 1796040009, "label": "<i>web-3</i>", "reason": "<i>Error</i>\n\u202e"}
    late = [f"z/late/{number:02}" for number in range(20)]
    entries = [
        {"key": "z/failed", **ran, "last_success": 0, "failure": failure},
        {"key": "z/interrupted", **ran, "last_success": 1764500000, "started": True},
        *({"key": key, **ran, "due": 1700000000} for key in late),
    ]
    command = [server.command[0], "checkpoints", "import", "-", "--admin", server.admin]
    export = json.dumps({"checkpoints": entries})
    subprocess.run([*command, "--admin-token-file", server.log.with_name("token")], input=export, text=True, check=True)
    # The search for other jobs does not hide the problems, and their link ends it.
    page.says("job-problems", "More than 20 jobs need attention: \u2068z/failed\u2069 (failed)")
    page.says("readiness", "Ready")
    page.browser.find_element(By.CSS_SELECTOR, "#job-problems a").click()
    shows(["z/failed", "z/interrupted", *late[:18]])
    failed, interrupted, overdue = rows()[:3]
    assert re.fullmatch(r"failed\n3 failures, last 2026-..-.. ..:..:09 on .<i>web-3</i>.: .<i>Error</i>\\u\{a}\\u\{202e}.", failed[1]), failed
    assert failed[2] == "never" and failed[5] == "1796040000\n2026-11-30 12:00:00", failed
    assert interrupted[1].startswith("interrupted\nno result") and "2025-11-" in interrupted[2], interrupted
    assert overdue[1] == "overdue" and "2023-11-" in overdue[3], overdue
    assert not page.browser.find_elements(By.TAG_NAME, "i")
    healthy = ["<i>new</i>", *(f"job/{number:02}" for number in range(25))]
    page.at("next-jobs").click()
    shows([*late[18:], *healthy[:18]])
    page.at("next-jobs").click()
    shows(healthy[18:])
    assert not page.at("next-jobs").is_enabled()
    page.at("previous-jobs").click()
    shows([*late[18:], *healthy[:18]])


def job_dialog(page: Page, server: Server) -> None:
    page.browser.find_element(By.XPATH, "//*[@id='checkpoints']//button[text()='z/late/18']").click()
    for text in ["overdue", "Last success", "2023-11-"]:
        page.says("job-facts", text)
    assert "overdue" in page.browser.find_element(By.CSS_SELECTOR, "#job-facts .faulty").text
    page.browser.get(f"http://{server.admin}/#key=z/failed")
    page.says("job-facts", "3 failures")
    with server.acquire_labeled("z/failed", "retry"):
        page.says("job-facts", "running\n3 failures")
        page.close_dialog()
        page.at("previous-jobs").click()
        page.says("checkpoints", "running")
        assert "z/failed\u2069 (failed)" in page.at("job-problems").text
    # Once this key's own job is forgotten, the dialog must not show one whose key only starts with it.
    program = server.command[0]
    subprocess.run([program, "run", "--server", ":".join(server.address), "--once", "1", "z", "--", "true"], check=True)
    page.browser.get(f"http://{server.admin}/#key=z")
    page.says("job-facts", "ok")
    admin = ["--admin", server.admin, "--admin-token-file", server.log.with_name("token")]
    subprocess.run([program, "checkpoints", "forget", "z", "--yes", *admin], check=True)
    page.until("no job", lambda: not page.at("job").is_displayed())
    page.close_dialog()


def phone(page: Page, server: Server) -> None:
    """On a phone, a long label neither splits a short key or a date, nor widens the page."""
    label = "https://gitlab.example.com/acme/billing/-/jobs/8123456790"
    client = ["--server", ":".join(server.address), "--label", label]
    for key in ["invoices", "k" * 128]:
        subprocess.run([server.command[0], "run", *client, "--once", "1", key, "--", "true"], check=True)
    subprocess.run([server.command[0], "acquire", *client, "invoices"], check=True, stdout=subprocess.DEVNULL)
    page.browser.refresh()
    page.until("the job search", page.at("job-prefix").is_displayed)
    page.at("job-prefix").send_keys("invoices")
    count_lines = """
        const text = document.createRange();
        text.selectNodeContents([...arguments[0].querySelectorAll(".key")].find((key) => key.textContent === "invoices"));
        return new Set([...text.getClientRects()].map((box) => box.top)).size;
    """
    for width in [360, 390]:
        metrics = {"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": True}
        page.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics)
        for table in ["history", "locks", "checkpoints"]:
            page.says(table, "invoices")
            assert page.browser.execute_script(count_lines, page.at(table)) == 1, f"#{table} splits a key at {width} px"
        assert page.browser.execute_script("return document.documentElement.scrollWidth") <= width
    count_lines_of_dates = r"""
        const nodes = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
        const counts = [];
        while (nodes.nextNode()) {
            for (const { index } of nodes.currentNode.data.matchAll(/\d{4}-\d\d-\d\d/g)) {
                const date = document.createRange();
                date.setStart(nodes.currentNode, index);
                date.setEnd(nodes.currentNode, index + 10);
                counts.push(new Set([...date.getClientRects()].map((box) => box.top)).size);
            }
        }
        return counts;
    """
    for width in [320, 360, 768]:
        page.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", metrics | {"width": width})
        assert max(page.browser.execute_script(count_lines_of_dates)) == 1, f"a date is split at {width} px"
    page.browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def slow_listings(page: Page) -> None:
    """Advances the page's clock by an hour during some listings, and checks whether another follows a minute later."""
    script = """
        const [delays, done] = arguments;
        import("./locks.js").then(async ({ refreshLocks }) => {
            const realFetch = window.fetch;
            let now = performance.now();
            performance.now = () => now;
            for (const delay of delays) {
                const listed = refreshLocks(true);
                now += delay;
                await listed;
            }
            let isListed = false;
            window.fetch = (...request) => {
                isListed = true;
                return realFetch(...request);
            };
            now += 60000;
            refreshLocks();
            window.fetch = realFetch;
            delete performance.now;
            done(isListed);
        });
    """
    hour = 3_600_000
    assert page.browser.execute_async_script(script, [0, hour]), "one slow reply froze the list"
    assert not page.browser.execute_async_script(script, [hour, hour]), "a large table is scanned too often"


def main():
    with tempfile.TemporaryDirectory() as directory:
        server = Server(sys.argv[1], Path(directory))
        page = None
        try:
            held = server.acquire(0, ["job/%02d" % number for number in range(55)])
            assert held.read(1) == b"A"
            waiting = server.acquire(250, ["job/17"])
            page = Page(server.admin)
            token(page)
            pages_and_search(page)
            break_a_lock(page, server, waiting)
            storage_fault(page, server)
            restart(page, server)
            unusual_keys(page, server)
            labels(page, server)
            read_only_token(page)
            key_links(page, server)
            sharing(page, server)
            jobs(page, server)
            job_problems(page, server)
            job_dialog(page, server)
            phone(page, server)
            slow_listings(page)
            faults = [entry for entry in page.browser.get_log("browser") if "Content Security Policy" in entry["message"]]
            assert not faults, faults
        finally:
            if page:
                page.browser.quit()
            server.process.kill()
    print("Web UI: sign-in, search, breaking locks, reconnecting, labels, sharing, jobs and the read-only token passed.")


if __name__ == "__main__":
    main()
