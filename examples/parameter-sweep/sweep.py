"""Tune a classifier of handwritten digits: narrow a grid around its best point until the scores stop differing."""

import numpy as np
from sklearn.datasets import load_digits
from sklearn.model_selection import cross_val_score, train_test_split
from sklearn.pipeline import Pipeline, make_pipeline
from sklearn.preprocessing import StandardScaler
from sklearn.svm import SVC

from warrener import task, workflow

Data = tuple[np.ndarray, np.ndarray]


def split_digits() -> tuple[Data, Data]:
    images, test_images, labels, test_labels = train_test_split(*load_digits(return_X_y=True), random_state=0)
    return (images, labels), (test_images, test_labels)


def build_model(log_gamma: float) -> Pipeline:
    return make_pipeline(StandardScaler(), SVC(gamma=10**log_gamma))


@task(cache=True)
def prepare() -> Data:
    return split_digits()[0]


@task(cache=True)
def score(log_gamma: float, data: Data) -> float:
    return float(cross_val_score(build_model(log_gamma), *data, cv=3).mean())


@task
def fit(log_gamma: float, data: Data) -> Pipeline:
    return build_model(log_gamma).fit(*data)


@workflow
def tune(tolerance: float = 0.02) -> Pipeline:
    if not 0 < tolerance <= 1:  # Otherwise, the loop might never end.
        raise ValueError(f"The tolerance must be above 0 and at most 1, not {tolerance}.")
    data = prepare.submit()  # Tasks get the value of this future, which the workflow function never loads.
    best, step = -3.0, 1.0
    while True:
        grid = [best + n * step for n in range(-2, 3)]
        scores = score.map(grid, data=data)
        best, step = grid[np.argmax(scores)], step / 2
        print(f"Best of {grid}: {best}, with an accuracy of {max(scores):.3f}")
        if max(scores) - min(scores) <= tolerance:
            return fit(best, data)


if __name__ == "__main__":
    model = tune.run()
    print(f"Accuracy on unseen digits: {model.score(*split_digits()[1]):.3f}")
