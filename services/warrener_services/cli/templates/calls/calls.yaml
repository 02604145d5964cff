# Calls: tasks are functions of your own program, here of prices.py.
#
#     warrener up --app prices                       # in this folder, instead of `warrener up`
#     warrener submit calls.yaml --watch

workflow: calls
params:
  euros: {type: number, min: 0, default: 20}

tasks:
  taxed:
    call: {function: prices.with_tax, args: {euros: "{{ params.euros }}"}}

  label:                        # it needs the other, because it uses its output
    call: {function: prices.label, args: {euros: "{{ tasks.taxed.output }}"}}
