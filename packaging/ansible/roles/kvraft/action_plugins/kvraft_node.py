"""Runs the module kvraft_node, and has Ansible print its failures with one line per sentence."""

from ansible.plugins.action import ActionBase


class ActionModule(ActionBase):
    def run(self, tmp=None, task_vars=None):
        result = super().run(tmp, task_vars)
        result.update(self._execute_module(task_vars=task_vars))
        if "advice" in result:
            # Only an action plugin may ask for indented output, as `assert` and `debug` do.
            result["_ansible_verbose_always"] = True
        return result
