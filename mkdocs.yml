# The documentation site. Preview it with `mkdocs serve`, or build it into `build/site` with
# `mkdocs build --strict`.
site_name: paxos_ray
site_description: Durable actors, workflows and replicated state for Ray
copyright: MIT License
docs_dir: docs
site_dir: build/site
exclude_docs: /site/
hooks: [docs/site/links.py, docs/site/members.py]

theme:
  name: material
  font: false  # pages load no third-party resources except the script that renders diagrams
  features: [content.code.copy, navigation.footer, navigation.indexes, navigation.sections, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Light}

markdown_extensions:
  - admonition
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ""}

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            allow_inspection: false  # parse the source instead of importing it
            docstring_options:
              ignore_init_summary: true
              returns_multiple_items: false
              returns_named_value: false
            docstring_section_style: list
            extensions: [docs/site/handles.py]
            # This also hides names that are public only to other parts of the package.
            filters: ["!^_|^(await_hosts|client|credentials|handle|idempotency_key|machine|model_config)$"]
            heading_level: 2
            inherited_members: true
            members_order: source
            merge_init_into_class: false
            separate_signature: true
            show_bases: false
            show_if_no_docstring: true  # for fields, which are described in the class docstring
            show_overloads: false
            show_root_heading: true
            show_root_full_path: false
            show_signature_annotations: true
            show_source: false
            show_symbol_type_toc: true

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Introduction:
      - index.md
      - getting-started.md
      - tutorial.md
      - choosing.md
      - coming-from.md
      - glossary.md
      - Overview and guarantees: repository/README.md
      - Examples: repository/examples/files.md
  - Guides:
      - Durable actors:
          - actors.md
          - porting.md
          - collections.md
          - actor-pickling.md
          - erasing.md
      - Workflows:
          - workflows.md
          - failures.md
          - ray-steps.md
          - agents.md
          - many-runs.md
          - tenants.md
          - logs.md
      - Shared objects:
          - objects.md
          - classes.md
          - determinism.md
          - streams.md
      - Calls and values:
          - sessions.md
          - reads.md
          - types.md
          - async.md
          - errors.md
      - Testing and deploying code:
          - testing-applications.md
          - applications.md
          - new-code.md
      - Embedding and clients:
          - embedded.md
          - your-process.md
          - gateway.md
          - several-islands.md
          - legislator.md
      - Web applications:
          - http.md
          - fastapi.md
          - django.md
  - API reference:
      - api/index.md
      - api/actors.md
      - api/workflows.md
      - api/http.md
      - api/agents.md
      - api/objects.md
      - api/classes.md
      - api/responses.md
      - api/streams.md
      - api/status.md
      - api/clusters.md
      - Stored islands: api/storage.md
      - api/testing.md
      - api/recovery.md
      - api/errors.md
      - api/settings.md
      - api/core.md
      - api/procession.md
  - Operations:
      - Running a cluster:
          - deployment.md
          - operations.md
          - security.md
          - commands.md
          - chaos.md
          - performance.md
      - Monitoring:
          - page.md
          - metrics.md
      - Protecting the state:
          - storage.md
          - backups.md
          - encryption.md
          - recovery.md
      - Releases:
          - upgrading.md
          - versions.md
          - Changelog: repository/CHANGELOG.md
  - Contributor guide:
      - repository/CONTRIBUTING.md
      - Internals:
          - architecture.md
          - protocol.md
          - hosts.md
          - state-file.md
          - formats.md
          - procession.md
          - private-apis.md
      - Testing:
          - how-it-is-tested.md
          - recording.md
