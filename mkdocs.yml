site_name: unlocked
site_description: Reproduction of A²CiD² and of forward gradients with local guesses
docs_dir: docs
site_dir: build/site
theme:
  name: material
  font: false # no requests to other servers
  features: [navigation.sections, toc.integrate]
markdown_extensions: [admonition, tables, attr_list, md_in_html, pymdownx.superfences]
hooks: [docs/mkdocs_hooks.py]
exclude_docs: |
  mkdocs_hooks*
  write_api*
not_in_nav: |
  paper_figures/
  benchmarks/
validation:
  links: { not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn }
nav:
  - index.md
  - The artifact:
      - What ran: [results.md, verdicts.md, gallery.md, check.md, differences.md]
      - Running it: [artifact.md, install.md, data.md, cells.md, long_runs.md, gpu.md, cluster.md, costs.md, tracking.md]
      - Reading it: [design.md, sheets.md, commands.md, settings.md]
  - The library: [async_gossip.md, forward_gradient.md, stages.md, api.md, own_method.md, studies.md]
