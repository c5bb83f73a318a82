"""The HorizontalPodAutoscaler controller and its calculations.

Begin with `controller.py`, which reads a workload's scale and metrics in each period. The new
replica count comes from three modules, in this order:

    replica_calculator  the count that one metric asks for
    metrics             the largest count of all metrics
    scaling_rules       limits how far and how fast the workload follows that count

`metrics_adapters.py` reads the metrics of type Pods, Object and External. `views.py` has the fields
of the kinds that the controller reads.
"""
