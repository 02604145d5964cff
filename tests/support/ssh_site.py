"""A user's laptop and a login node, each with its own home directory, for tests of SSH set-ups.

`ssh` and `sshd` take the home directory, the shell and the password from /etc/passwd. Both therefore run in a mount
namespace with their own copy of it and of /etc/pam.d, which needs root. The real ~/.ssh is never read.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
from collections.abc import MutableMapping
from contextlib import ExitStack
from pathlib import Path

from tests.support.account import get_ordinary_account
from tests.support.isolation import find_system_ssh
from tests.support.servers.process import ManagedProcess, ServerError, find_program
from tests.support.servers.sshd import SshServer

PASSWORD = "carrot"
_PASSWORD_HASH = "$5$warrener$5ftTotHwAb169jBrMHeENesJtt01eZp6Fbr7rOwoEe5"


class SshSite(ExitStack):
    """Makes `ssh Hpc` log in as `ada`, in the environment `env`. Change the attributes, and then call `start`."""

    def __init__(self, directory: Path, env: MutableMapping[str, str]) -> None:
        super().__init__()
        self.account, self.directory, self.env = get_ordinary_account(), directory, env
        if subprocess.run(["unshare", "--mount", "true"], capture_output=True, check=False).returncode:
            raise ServerError("this system does not allow mount namespaces")
        self.home, self.ssh_dir = self.account.make_directory(), directory / "my home/.ssh"
        self.shell, self.config, self.server_config = "bash", "", dict[str, str]()

    def start(self) -> None:
        self.server = SshServer(self.home / "sshd", user="ada", **self.server_config)
        shell, passwd = find_program(self.shell, package=self.shell), self.directory / "passwd"
        passwd.write_text(
            f"root:x:0:0::{self.ssh_dir.parent}:/bin/sh\nsshd:x:65533:65533::/run/sshd:/bin/false\n"
            f"ada:{_PASSWORD_HASH}:{self.account.uid}:{self.account.gid}::{self.home}:{shell}\n"
        )
        (self.directory / "pam.d").mkdir(exist_ok=True)
        script = 'mount -nB "$0/passwd" /etc/passwd && mount -nB "$0/pam.d" /etc/pam.d && exec "$@"'
        self.server.wrapper = ["unshare", "--mount", "sh", "-c", script, str(self.directory)]
        self.callback(self.server.stop)  # This also ends all shared connections.
        self.server.start()
        shutil.copytree(self.server.client, self.ssh_dir)
        (self.ssh_dir / "config").write_text(
            f"{self.config}\nHost Hpc bastion\nHostName 127.0.0.1\nHost *\nPort {self.server.port}\nUser ada\n"
        )
        ssh = shlex.join(
            [*self.server.wrapper, find_system_ssh() or str(find_program("ssh", package="openssh-client"))]
        )
        write_script(self.directory / "bin/ssh", f'exec {ssh} "$@"')
        write_script(self.directory / "askpass", f"echo {PASSWORD}")
        self.env.update(HOME=str(self.ssh_dir.parent), PATH=f"{self.directory}/bin:{self.env['PATH']}")
        self.env.update(SSH_AUTH_SOCK=str(self.home / "agent"), SSH_ASKPASS_REQUIRE="never", SHELL="/bin/sh")

    def require_password(self) -> None:
        """Make the server ask for a password in addition to the key."""
        self.server_config["Match"] = "User ada\nPasswordAuthentication yes\nAuthenticationMethods publickey,password"

    def require_one_time_code(self, *codes: str) -> None:
        """Make PAM ask for a code in addition to the key. Each code is valid once."""
        for code in codes:
            (self.directory / f"code-{code}").touch()
        write_script(self.directory / "pam.d/verify", f'read -r code; /bin/rm "{self.directory}/code-$code"')
        (self.directory / "pam.d/sshd").write_text(
            "auth requisite pam_exec.so quiet expose_authtok /etc/pam.d/verify\n"
            + "".join(f"{step} required pam_permit.so\n" for step in ("auth", "account", "session"))
        )
        self.server_config |= {"UsePAM": "yes", "AuthenticationMethods": "publickey,keyboard-interactive"}

    def run_on_terminal(self, command: str, *answers: str) -> str:
        """Run a command on a terminal, type an answer at each prompt, close the terminal, and return the output."""
        controller, terminal = os.openpty()
        argv, output = ["setsid", "--ctty", "sh", "-c", f'{command}; echo "status $? at the end"'], ""
        with (
            subprocess.Popen(argv, cwd=self.ssh_dir, env=self.env, stdin=terminal, stdout=terminal, stderr=terminal),
            os.fdopen(controller, "r+b", buffering=0) as stream,
        ):
            os.close(terminal)
            while "at the end" not in output:
                output += stream.read(4096).decode(errors="replace")
                if output.endswith("Password: "):
                    stream.write(f"{answers[output.count('Password: ') - 1]}\n".encode())
        return output

    def start_agent(self) -> None:
        command = ["ssh-agent", "-D", "-a", self.env["SSH_AUTH_SOCK"]]
        agent = ManagedProcess.start("ssh-agent", command, log=self.directory / "agent.log")
        self.callback(agent.kill)
        agent.wait_until(Path(command[-1]).exists)

    def run(self, script: str) -> str:
        """Run a script in ~/.ssh as a person who answers each prompt with the password, and return its output.

        `$REMOTE` is the home directory on the login node.
        """
        person = {"SSH_ASKPASS": f"{self.directory}/askpass", "SSH_ASKPASS_REQUIRE": "force", "REMOTE": str(self.home)}
        with (self.directory / "output").open("w+") as output:  # A background connection would keep a pipe open.
            status = subprocess.call(
                ["sh", "-ec", script], cwd=self.ssh_dir, env={**self.env, **person},
                stdin=subprocess.DEVNULL, stdout=output, stderr=output,
            )  # fmt: skip
        text = (self.directory / "output").read_text(errors="replace")
        assert status == 0, text
        return text

    def count_in_log(self, text: str) -> int:
        """Return how often a text occurs in the server's log."""
        return (self.server.directory / "sshd.log").read_text().count(text)


def write_script(file: Path, body: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(f"#!/bin/sh\n{body}\n")
    file.chmod(0o755)
