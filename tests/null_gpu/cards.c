// The cards, and errors. NULL_GPUS lists each card's architecture and MiB: "90:81000,75:15000".
#define _GNU_SOURCE
#include <dlfcn.h>
#include <driver_types.h>
#include <stdio.h>
#include <string.h>

#include "device.h"

enum { CUDA_VERSION = 13020, MOST_CARDS = 8 };

struct Counts null_gpu_counts;
__thread int current_card;
static __thread int last_error;
static struct { int architecture, mebibytes; } cards[MOST_CARDS];
static int card_count;

__attribute__((constructor)) static void read_cards(void) {
    for (const char *text = getenv("NULL_GPUS"); text && card_count < MOST_CARDS; card_count++) {
        sscanf(text, "%d:%d", &cards[card_count].architecture, &cards[card_count].mebibytes);
        text = strchr(text, ',') ? strchr(text, ',') + 1 : NULL;
    }
}

size_t card_bytes(int card) { return (size_t)cards[card].mebibytes << 20; }
int card_architecture(int card) { return cards[card].architecture; }

int fail(int error) { return last_error = error; }
int cudaPeekAtLastError(void) { return last_error; }
int cudaGetLastError(void) {
    int error = last_error;
    last_error = cudaSuccess;
    return error;
}

// The limits are those of a T4 for sm_75, and else those of an H200.
static int read_attribute(enum cudaDeviceAttr attribute, int card) {
    int architecture = card_architecture(card);
    bool is_t4 = architecture == 75;
    switch (attribute) {
    case cudaDevAttrComputeCapabilityMajor: return architecture / 10;
    case cudaDevAttrComputeCapabilityMinor: return architecture % 10;
    case cudaDevAttrMultiProcessorCount: return is_t4 ? 40 : 132;
    case cudaDevAttrMaxThreadsPerMultiProcessor: return is_t4 ? 1024 : 2048;
    case cudaDevAttrMaxBlocksPerMultiprocessor: return is_t4 ? 16 : 32;
    case cudaDevAttrMaxSharedMemoryPerMultiprocessor:
    case cudaDevAttrMaxSharedMemoryPerBlockOptin: return is_t4 ? 65536 : 232448;
    case cudaDevAttrMaxSharedMemoryPerBlock: return 49152;
    case cudaDevAttrMaxRegistersPerBlock:
    case cudaDevAttrMaxRegistersPerMultiprocessor: return 65536;
    case cudaDevAttrMaxThreadsPerBlock:
    case cudaDevAttrMaxBlockDimX:
    case cudaDevAttrMaxBlockDimY: return 1024;
    case cudaDevAttrMaxBlockDimZ: return 64;
    case cudaDevAttrMaxGridDimX: return 2147483647;
    case cudaDevAttrMaxGridDimY:
    case cudaDevAttrMaxGridDimZ: return 65535;
    case cudaDevAttrWarpSize: return 32;
    case cudaDevAttrClockRate: return is_t4 ? 1590000 : 1980000;
    case cudaDevAttrMemoryClockRate: return is_t4 ? 5001000 : 3201000;
    case cudaDevAttrGlobalMemoryBusWidth: return is_t4 ? 256 : 6016;
    case cudaDevAttrL2CacheSize: return (is_t4 ? 4 : 50) << 20;
    default: return 0;
    }
}

int cudaGetDeviceProperties(struct cudaDeviceProp *properties, int card) {
#define READ(name) read_attribute(cudaDevAttr##name, card)
    *properties = (struct cudaDeviceProp){
        .name = "Null GPU",  // `unlocked.store.provenance.NULL_GPU`
        .totalGlobalMem = card_bytes(card),
        .major = READ(ComputeCapabilityMajor),
        .minor = READ(ComputeCapabilityMinor),
        .multiProcessorCount = READ(MultiProcessorCount),
        .maxThreadsPerMultiProcessor = READ(MaxThreadsPerMultiProcessor),
        .maxBlocksPerMultiProcessor = READ(MaxBlocksPerMultiprocessor),
        .sharedMemPerMultiprocessor = READ(MaxSharedMemoryPerMultiprocessor),
        .sharedMemPerBlockOptin = READ(MaxSharedMemoryPerBlockOptin),
        .sharedMemPerBlock = READ(MaxSharedMemoryPerBlock),
        .regsPerBlock = READ(MaxRegistersPerBlock),
        .regsPerMultiprocessor = READ(MaxRegistersPerMultiprocessor),
        .maxThreadsPerBlock = READ(MaxThreadsPerBlock),
        .maxThreadsDim = {READ(MaxBlockDimX), READ(MaxBlockDimY), READ(MaxBlockDimZ)},
        .maxGridSize = {READ(MaxGridDimX), READ(MaxGridDimY), READ(MaxGridDimZ)},
        .warpSize = READ(WarpSize),
        .memoryBusWidth = READ(GlobalMemoryBusWidth),
        .l2CacheSize = READ(L2CacheSize),
    };
    return 0;
}

int cudaDeviceGetAttribute(int *value, int attribute, int card) {
    *value = read_attribute(attribute, card);
    return 0;
}

int cudaSetDevice(int card) {
    if (card >= card_count) return fail(cudaErrorInvalidDevice);
    current_card = card;
    return 0;
}

ANSWERS(cudaGetDevice, int, current_card)
ANSWERS(cudaGetDeviceCount, int, card_count)
ANSWERS(cudaDriverGetVersion, int, CUDA_VERSION)
ANSWERS(cudaRuntimeGetVersion, int, CUDA_VERSION)
ANSWERS(cudaDeviceCanAccessPeer, int, false)

// The driver's interface, which Triton and parts of torch use. It numbers attributes as the runtime does.
static int succeed() { return 0; }

int cudaGetDriverEntryPointByVersion(const char *name, void **function, unsigned, long, int *status) {
    *function = dlsym(RTLD_DEFAULT, name) ?: succeed;
    if (status) *status = cudaDriverEntryPointSuccess;
    return 0;
}

int cuDeviceGetAttribute(int *value, int attribute, int card) { return cudaDeviceGetAttribute(value, attribute, card); }

int cuDeviceGet(int *device, int card) {
    *device = card;
    return 0;
}

int cuDevicePrimaryCtxGetState(int, unsigned *flags, int *is_active) {
    *flags = 0;
    *is_active = true;
    return 0;
}

int cuGetErrorString(int, const char **text) {
    *text = "an error of the null GPU";
    return 0;
}

SUCCEEDS(cuInit)
SUCCEEDS(cuCtxSetCurrent)
SUCCEEDS(cuCtxSetLimit)
ANSWERS(cuDriverGetVersion, int, CUDA_VERSION)
ANSWERS(cuDeviceGetCount, int, card_count)
ANSWERS(cuCtxGetDevice, int, current_card)
ANSWERS(cuCtxGetLimit, size_t, 1024)
ANSWERS(cuCtxGetCurrent, Handle, &cards[current_card])
ANSWERS(cuDevicePrimaryCtxRetain, Handle, &cards[current_card])
