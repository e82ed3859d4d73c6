"""Published runs that together have every kind, auxiliary net, guess, target, space, data set and width."""

CARDS = "90:81000,75:15000"
SETUPS = {  # sm_75 has no bfloat16
    "sm_90 float32": {"device": "cuda:0", "precision": "float32"},
    "sm_90 bfloat16": {"device": "cuda:0", "precision": "bfloat16"},
    "sm_75 float32": {"device": "cuda:1", "precision": "float32"},
}
COVERED = [
    *("engine", "method", "gradient_read", "dynamics"),
    *("target", "guess", "space", "averaged", "span", "distribution", "auxiliary", "probes"),
    *("data.name", "data.size", "model.name", "model.width", "model.stem"),
]
GAUSSIAN = {"distribution": "gaussian"}
SIGNS = {"distribution": "rademacher"}


def _gossip(method, **settings):
    return {"method": method, **{key.replace("__", "."): value for key, value in settings.items()}}


def _forward(target, guess, space=None, auxiliary=None, blocks=8, width=1.0, data="cifar10", **settings):
    method = {"target": target, "guess": guess, "space": space, "auxiliary": auxiliary}
    return method | {"model.name": f"resnet18_{blocks}", "model.width": width, "data.name": data, **settings}


# By name: the settings that find the run, and the setup in which it is compiled. Its plain step is tested in all.
CASES = {
    "acid": (_gossip("acid", workers=4, graph="ring", dynamics="released"), "sm_90 bfloat16"),
    "acid in theory": (_gossip("acid", model__name="mlp", dynamics="exact"), "sm_90 float32"),
    "baseline": (_gossip("baseline", workers=4, gradient_read="start"), "sm_75 float32"),
    "8 pixels": (_gossip("acid", data__size=8), "sm_90 float32"),
    "all-reduce on ImageNet": (_gossip("allreduce", workers=16, data__name="imagenet"), "sm_90 bfloat16"),
    "acid in processes": (_gossip("acid", engine="processes"), None),
    "baseline in processes": (_gossip("baseline", engine="processes"), None),
    "92.0": (_forward("global", "local", "weight", "cnn", averaged=True), "sm_90 bfloat16"),
    "90.4": (_forward("global", "local", "activity", "cnn", span=False), "sm_75 float32"),
    "ntk": (_forward("global", "ntk", "activity", "mlp", blocks=16, data="imagenet32"), "sm_90 bfloat16"),
    "fixed ntk": (_forward("global", "fixed_ntk", "weight", "linear"), "sm_90 bfloat16"),
    "predsim": (_forward("local", "local", auxiliary="predsim"), "sm_90 bfloat16"),
    "probes": (_forward("global", "global", probes="cnn"), "sm_90 float32"),
    "intermediate": (_forward("intermediate", "random", "activity", "linear", **GAUSSIAN), "sm_90 bfloat16"),
    "signs": (_forward("local", "random", "activity", "linear", data="cifar100", **SIGNS), "sm_90 bfloat16"),
    "224 pixels": (_forward("global", "global", data="imagenette"), "sm_90 bfloat16"),
    "28 pixels": (_forward("global", "global", data="fashion_mnist"), "sm_75 float32"),
    "frozen": (_forward("global", "frozen"), "sm_75 float32"),
    "half width": (_forward("global", "random", "weight", blocks=16, width=0.5, **GAUSSIAN), "sm_90 bfloat16"),
    "double width": (_forward("global", "global", blocks=16, width=2.0), "sm_90 float32"),
    "fourfold width": (_forward("local", "local", auxiliary="linear", blocks=16, width=4.0), "sm_90 bfloat16"),
    "span": (_forward("global", "local", "activity", "linear", span=True), None),
    "per sample": (_forward("global", "local", "weight", "cnn", averaged=False), None),
}
