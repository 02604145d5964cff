# Writes down everything that a script can see.
log <- file(snakemake@log[[1]], open = "wt")
sink(log)
sink(log, type = "message")
message("logged")
snakemake@source("helpers.R")

expressions <- expression(
  snakemake@input, snakemake@input[[1]], snakemake@input[["reads"]], snakemake@input$genome, snakemake@output,
  snakemake@params, snakemake@wildcards, snakemake@log, snakemake@threads, snakemake@rule,
  snakemake@resources$mem_mb, snakemake@resources[["mem_mib"]], dir.exists(snakemake@resources$tmpdir),
  snakemake@config[sort(names(snakemake@config))], snakemake@config$absent,
  snakemake@scriptdir == file.path(getwd(), "scripts"), double(2), exists("snakemake"), isS4(snakemake),
  class(snakemake)[[1]], commandArgs(trailingOnly = TRUE), interactive(), sys.nframe() > 0, snakemake@bench_iteration,
  Sys.getenv("OMP_NUM_THREADS")
)
report <- file(snakemake@output[["report"]], open = "wt")
for (one in expressions) {
  writeLines(c(deparse(one), paste("=>", deparse(eval(one)))), report)
}
close(report)
invisible(file.create(snakemake@output[[2]]))
"printed at the top level"
sys.nframe()
