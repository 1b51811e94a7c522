// Reseeds the kernel's random generator, which would otherwise repeat itself in every boot from the saved memory.
// Linux 6.1's cloud kernel has no vmgenid driver, and the workspace forbids the unsafe code of an ioctl.
#include <fcntl.h>
#include <linux/random.h>
#include <sys/ioctl.h>

int main(void) { return ioctl(open("/dev/urandom", O_RDONLY), RNDRESEEDCRNG) != 0; }
