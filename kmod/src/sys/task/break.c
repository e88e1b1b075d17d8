// SPDX-License-Identifier: GPL-2.0-only
/*
 * Only in builds for tests: parameters that make the module drop parts of a migration, which a test must notice, that
 * make links wear out fast, that let it run out of memory or PIDs, and that make it speak a version of the protocol that
 * does not exist yet.
 */
#include <linux/moduleparam.h>
#include "break.h"

unsigned int ssi_break;
module_param_named(break, ssi_break, uint, 0444);
MODULE_PARM_DESC(break, "What a move drops: 1 extended registers, 2 signal mask, 4 file offset, 8 the target's own vdso; "
			"16 makes the extended registers as long as on a processor with AMX");

unsigned int ssi_no_memory;
module_param_named(no_memory, ssi_no_memory, uint, 0444);
MODULE_PARM_DESC(no_memory, "Whether to behave as if there were no memory when a task ends or a fact is reported");

unsigned int ssi_most_numbers;
module_param_named(numbers, ssi_most_numbers, uint, 0444);
MODULE_PARM_DESC(numbers, "Number of PIDs in use at which no task is created any more, 0 for as many as a node has");

unsigned int ssi_renew_records;
module_param_named(renew, ssi_renew_records, uint, 0444);
MODULE_PARM_DESC(renew, "Records after which a link is to have other keys, 0 for as many as in use");

unsigned int ssi_next;
module_param_named(next, ssi_next, uint, 0444);
MODULE_PARM_DESC(next, "Whether to behave like the next release, which speaks one version more and has other records");
