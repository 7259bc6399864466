# Plots the samples in the output of test_soak.py:
#
#   gnuplot -c tests/helm/soak.gnuplot target/xtask/logs/helm-soak.log >docs/soak.svg
samples = "< grep ^sample '" . ARG1 . "'"
array titles = ["Memory, MiB", "Disk, MiB", "Descriptors", "Metric series"]
array tick_steps = [64, 128, 25, 125]
set terminal svg size 800,640 background "white" font "sans-serif,12"
set multiplot layout 4,1 title "The highest value of any pod, by minute"
set autoscale xfix
set lmargin 10
set grid
unset key
do for [panel = 1:4] {
  set ylabel titles[panel]
  set ytics tick_steps[panel]
  plot [0:][0:] samples using 2:(column(panel + 2)) with lines linecolor "#2563eb"
}
unset multiplot
