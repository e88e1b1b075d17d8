// SPDX-License-Identifier: MIT OR Apache-2.0
//
// Kernel TLS with the cipher of the links and a fixed key, for measurements.

#include <linux/tls.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

static void give_tls(int fd)
{
	struct tls12_crypto_info_aes_gcm_128 key = {
		.info = { .version = TLS_1_3_VERSION, .cipher_type = TLS_CIPHER_AES_GCM_128 },
		.key = "measured sixteen",
		.salt = "salt",
		.iv = "eight iv",
	};

	must(setsockopt(fd, IPPROTO_TCP, TCP_ULP, "tls", 4) == 0);
	must(setsockopt(fd, SOL_TLS, TLS_TX, &key, sizeof(key)) == 0);
	must(setsockopt(fd, SOL_TLS, TLS_RX, &key, sizeof(key)) == 0);
}
