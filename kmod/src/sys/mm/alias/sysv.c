// SPDX-License-Identifier: GPL-2.0-only
/* The kernel's table of System V memory. */
#include <linux/file.h>
#include <linux/rhashtable.h>
#include "alias.h"

#define MEMORIES (&init_ipc_ns.ids[SSI_SYSV_MEMORIES])

/* The memory with this ID and this inode, locked; NULL if it no longer exists. */
struct shmid_kernel *ssi_sysv_lock(int id, const struct inode *inode)
{
	struct kern_ipc_perm *perm;
	struct shmid_kernel *m;

	guard(rcu)();
	/* The index is the lower part of the ID. Its length depends on the kernel's option ipcmni_extend. */
	perm = idr_find(&MEMORIES->ipcs_idr, id & GENMASK(14, 0));
	if (!perm || perm->id != id)
		perm = idr_find(&MEMORIES->ipcs_idr, id & GENMASK(23, 0));
	if (!perm)
		return NULL;
	m = container_of(perm, struct shmid_kernel, shm_perm);
	spin_lock(&perm->lock);
	if (!perm->deleted && m->shm_file && file_inode(m->shm_file) == inode)
		return m;
	spin_unlock(&perm->lock);
	return NULL;
}

/* Without the lock, the memory may be freed at once. */
void ssi_sysv_unlock(struct shmid_kernel *m)
{
	guard(rcu)();
	spin_unlock(&m->shm_perm.lock);
}

/* An attachment of which only the fields exist that the kernel needs before it calls map() of attachment.rs. */
struct failing_attachment {
	struct shm_file_data data;
	struct file file;
	struct vm_area_struct vma;
};

/* No exported function destroys memory that was removed. But the kernel does so after an attachment has failed. */
static void destroy_if_unused(int id, struct file *memory, const struct file_operations *attached_fops)
{
	struct failing_attachment *f = kzalloc(sizeof(*f), GFP_KERNEL | __GFP_NOFAIL);

	f->data = (struct shm_file_data){ .id = id, .ns = &init_ipc_ns, .file = memory };
	f->file.private_data = &f->data;
	attached_fops->mmap(&f->file, &f->vma);
	kfree(f);
}

/* What IPC_RMID does. */
void ssi_sysv_remove(int id, const struct inode *inode, const struct file_operations *attached_fops)
{
	struct file *unused = NULL;
	struct shmid_kernel *m;

	scoped_guard(rwsem_write, &MEMORIES->rwsem) {
		m = ssi_sysv_lock(id, inode);
		if (!m)
			return;
		m->shm_perm.mode |= SHM_DEST;
		if (m->shm_perm.key != IPC_PRIVATE)
			rhashtable_remove_fast(&MEMORIES->key_ht, &m->shm_perm.khtnode, MEMORIES->key_ht.p);
		m->shm_perm.key = IPC_PRIVATE;
		if (!m->shm_nattch)
			unused = get_file(m->shm_file);
		ssi_sysv_unlock(m);
	}
	if (unused) {
		destroy_if_unused(id, unused, attached_fops);
		fput(unused);
	}
}
