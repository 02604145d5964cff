/* Simulates the two-dimensional Ising model with the Metropolis algorithm, and prints the mean magnetization.
 *
 * Usage: ising DECK. The deck has the settings below, one in each line and in this order.
 */
#include <math.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

enum { MAX_SIZE = 256 };

static int spins[MAX_SIZE][MAX_SIZE];
static uint64_t state;

/* A linear congruential generator with Knuth's constants gives the same numbers on every machine. */
static double draw(void) {
    state = state * 6364136223846793005u + 1442695040888963407u;
    return (double)(state >> 11) / (double)(UINT64_C(1) << 53);
}

/* Tries to flip each spin once, and returns the magnetization per spin. */
static double sweep(int size, double temperature) {
    int total = 0;
    for (int x = 0; x < size; x++) {
        for (int y = 0; y < size; y++) {
            int field = spins[(x + 1) % size][y] + spins[(x + size - 1) % size][y]
                      + spins[x][(y + 1) % size] + spins[x][(y + size - 1) % size];
            if (draw() < exp(-2.0 * spins[x][y] * field / temperature)) spins[x][y] *= -1;
            total += spins[x][y];
        }
    }
    return fabs((double)total / (size * size));
}

int main(int argc, char **argv) {
    int size, sweeps, seed;
    double temperature, sum = 0;
    FILE *deck = argc == 2 ? fopen(argv[1], "r") : NULL;
    const char *format = " temperature %lf size %d sweeps %d seed %d";
    if (!deck || fscanf(deck, format, &temperature, &size, &sweeps, &seed) != 4) {
        fputs("The deck needs a temperature with a decimal point, and whole numbers for size, sweeps and seed.\n", stderr);
        return 1;
    }
    if (!(temperature > 0) || size < 2 || size > MAX_SIZE || sweeps < 1) {
        fprintf(stderr, "The temperature and the sweeps must be above 0, and the size from 2 to %d.\n", MAX_SIZE);
        return 1;
    }
    state = (uint64_t)seed * 0x9e3779b97f4a7c15u;
    for (int n = 0; n < size * size; n++) spins[n / size][n % size] = 1;
    for (int n = 0; n < sweeps; n++) sweep(size, temperature); /* The lattice reaches equilibrium first. */
    for (int n = 0; n < sweeps; n++) sum += sweep(size, temperature);
    printf("%.6f\n", sum / sweeps);
    return 0;
}
