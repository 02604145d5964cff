workflow: approval
tasks:
  ship: {approve: {}, shell: echo shipped}
