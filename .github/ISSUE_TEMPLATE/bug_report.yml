name: Bug report
description: Evenkeel does not behave as the manual says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >-
        This report is public. Remove keys, invitations, tokens and passwords from everything that you paste, and do
        not attach a backup or a data folder. For a vulnerability, follow `docs/SECURITY.md` instead.
  - type: textarea
    id: behavior
    attributes:
      label: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: List the commands or requests, and say whether the bug appears every time.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Version
      description: Paste the output of `evenkeel --version`. If your peers run different versions, name them all.
    validations:
      required: true
  - type: input
    id: setup
    attributes:
      label: Setup
      description: Name the system, how you installed Evenkeel, and the number of peers.
      placeholder: Debian 12 on x86-64, Debian package, three peers in one region
  - type: textarea
    id: settings
    attributes:
      label: Settings
      description: Paste the relevant parts of the settings file and the catalog, without secrets.
      render: toml
  - type: textarea
    id: output
    attributes:
      label: Status and log
      description: >-
        Paste the output of `evenkeel status`, and the log around the failure (`journalctl -u evenkeel`). If requests
        failed, add the output of `evenkeel requests`.
      render: text
