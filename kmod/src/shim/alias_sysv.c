// SPDX-License-Identifier: GPL-2.0-only
/*
 * System V memory that is an alias. The kernel keeps its ID, key and permissions, and counts its attachments. Their pages are
 * those of the segment.
 *
 * shmat(2) gives each mapping operations of its own, which do not report the first write to a page that was read. So they are
 * replaced when the call returns, or before that if the mapping is touched or split. shmdt(2) no longer knows such a mapping: see
 * alias_calls.c.
 */
#include <linux/file.h>
#include <linux/ipc_namespace.h>
#include <linux/mm.h>
#include <linux/module.h>
#include <linux/pid.h>
#include <linux/rhashtable.h>
#include <linux/sched/mm.h>
#include <linux/slab.h>
#include "alias.h"
#include "sys/ipc/sysv.h"

#define MEMORIES (&init_ipc_ns.ids[SSI_SYSV_MEMORIES])

/* The operations that shmat(2) gives to its files and mappings. They are the same for all. */
static const struct file_operations *attached_fops;
static const struct vm_operations_struct *attached_vm_ops;

/* ---- The kernel's object. ---- */

/* The memory with this ID and this inode, locked; NULL if it no longer exists. */
static struct shmid_kernel *lock(int id, const struct inode *inode)
{
	struct kern_ipc_perm *perm;
	struct shmid_kernel *m;

	if (id < 0)
		return NULL;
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
static void unlock(struct shmid_kernel *m)
{
	guard(rcu)();
	spin_unlock(&m->shm_perm.lock);
}

/* Returns false if the memory no longer exists. Does not sleep. */
bool ssi_sysv_facts(int id, const struct inode *inode, struct ssi_sysv_facts *facts)
{
	struct shmid_kernel *m = lock(id, inode);

	if (!m)
		return false;
	*facts = (struct ssi_sysv_facts){
		.attachments = m->shm_nattch,
		.mode = m->shm_perm.mode & S_IRWXUGO,
		.uid = __kuid_val(m->shm_perm.uid),
		.gid = __kgid_val(m->shm_perm.gid),
		.creator_uid = __kuid_val(m->shm_perm.cuid),
		.creator_gid = __kgid_val(m->shm_perm.cgid),
		.is_removed = m->shm_perm.mode & SHM_DEST || init_ipc_ns.shm_rmid_forced,
		.is_locked = m->shm_perm.mode & SHM_LOCKED,
	};
	unlock(m);
	return true;
}

/* What IPC_SET does. */
void ssi_sysv_set_rights(int id, const struct inode *inode, u32 mode, u32 uid, u32 gid)
{
	struct shmid_kernel *m = lock(id, inode);

	if (!m)
		return;
	m->shm_perm.mode = (m->shm_perm.mode & ~S_IRWXUGO) | (mode & S_IRWXUGO);
	m->shm_perm.uid = KUIDT_INIT(uid);
	m->shm_perm.gid = KGIDT_INIT(gid);
	m->shm_ctim = ktime_get_real_seconds();
	unlock(m);
}

/* Memory that an arriving process has created gets its real creator, who has the rights of its owner. */
void ssi_sysv_set_creator(int id, const struct inode *inode, u32 uid, u32 gid, u32 pid)
{
	struct shmid_kernel *m = lock(id, inode);

	if (!m)
		return;
	m->shm_perm.cuid = KUIDT_INIT(uid);
	m->shm_perm.cgid = KGIDT_INIT(gid);
	if (pid_nr(m->shm_cprid) != pid)
		put_pid(xchg(&m->shm_cprid, NULL));
	unlock(m);
}

/* An attachment of which only the fields exist that the kernel needs before it calls map(). */
struct failing_attachment {
	struct shm_file_data data;
	struct file file;
	struct vm_area_struct vma;
};

/* No exported function destroys memory that was removed. But the kernel does so after an attachment has failed. */
static void destroy_if_unused(int id, struct file *memory)
{
	struct failing_attachment *f = kzalloc(sizeof(*f), GFP_KERNEL | __GFP_NOFAIL);

	f->data = (struct shm_file_data){ .id = id, .ns = &init_ipc_ns, .file = memory };
	f->file.private_data = &f->data;
	attached_fops->mmap(&f->file, &f->vma);
	kfree(f);
}

/* What IPC_RMID does. */
void ssi_sysv_remove(int id, const struct inode *inode)
{
	struct file *unused = NULL;
	struct shmid_kernel *m;

	scoped_guard(rwsem_write, &MEMORIES->rwsem) {
		m = lock(id, inode);
		if (!m)
			return;
		m->shm_perm.mode |= SHM_DEST;
		if (m->shm_perm.key != IPC_PRIVATE)
			rhashtable_remove_fast(&MEMORIES->key_ht, &m->shm_perm.khtnode, MEMORIES->key_ht.p);
		m->shm_perm.key = IPC_PRIVATE;
		if (!m->shm_nattch)
			unused = get_file(m->shm_file);
		unlock(m);
	}
	if (unused) {
		destroy_if_unused(id, unused);
		fput(unused);
	}
}

/* ---- Mappings. Each has an open file of the segment as its private data. ---- */

static void open_attached(struct vm_area_struct *vma)
{
	attached_vm_ops->open(vma);
}

static void close_attached(struct vm_area_struct *vma)
{
	attached_vm_ops->close(vma);
}

/* The operations of a mapping once it may have pages. */
static const struct vm_operations_struct in_use_ops = {
	.open = open_attached,
	.close = close_attached,
	.fault = ssi_segment_fault,
	.map_pages = ssi_segment_map_pages,
	.page_mkwrite = ssi_segment_page_mkwrite,
};

/* Replaces the operations of a mapping that has no pages yet. Several threads may do this at the same time. */
static void take_over(struct vm_area_struct *vma)
{
	const struct vm_operations_struct *ops = READ_ONCE(vma->vm_ops);

	if (ops == &in_use_ops)
		return;
	WRITE_ONCE(attached_vm_ops, ops);
	WRITE_ONCE(vma->vm_page_prot, vm_get_page_prot(vma->vm_flags & ~VM_SHARED));
	smp_store_release(&vma->vm_ops, &in_use_ops);
}

/*
 * Further mappings of the file of an attachment, such as the parts of one that has arrived from another node. The kernel would
 * merge neighbours whose operations differ.
 */
static int map_again(struct file *attached, struct vm_area_struct *vma)
{
	const int r = attached_fops->mmap(attached, vma);

	if (!r)
		take_over(vma);
	return r;
}

/* A copy of `attached_fops` with that function. */
static struct file_operations attachment_fops;

/* From now on, the file of an attachment has the pages of a segment. */
static void lead_to(struct file *attached, struct file *segment)
{
	attached->f_mapping = segment->f_mapping;
	if (attached->f_op != &attachment_fops)
		WRITE_ONCE(attached->f_op, fops_get(&attachment_fops));
}

/* shmat(2) has returned this address to the caller. Only a mapping that reports writes refuses pins for a long time. */
void ssi_sysv_attached(u64 address)
{
	struct vm_area_struct *vma;

	if (mmap_read_lock_killable(current->mm))
		return;
	vma = vma_lookup(current->mm, address);
	if (vma && vma->vm_file && vma->vm_file->f_op == &attachment_fops)
		take_over(vma);
	mmap_read_unlock(current->mm);
}

static vm_fault_t first_fault(struct vm_fault *vmf)
{
	take_over(vmf->vma);
	return ssi_segment_fault(vmf);
}

/* shmdt(2) must know all parts of an attachment, or none. */
static int before_split(struct vm_area_struct *vma, unsigned long address)
{
	take_over(vma);
	return 0;
}

static void get_segment(struct vm_area_struct *vma)
{
	take_over(vma);
	get_file(vma->vm_private_data);
}

static void put_segment(struct vm_area_struct *vma)
{
	fput(vma->vm_private_data);
}

/* The operations of shmat(2) call these. */
static const struct vm_operations_struct memory_vm_ops = {
	.open = get_segment,
	.close = put_segment,
	.fault = first_fault,
	.may_split = before_split,
};

/* Has an attachment without pages show a segment. The caller moves it to the segment's tree of mappings. */
void ssi_sysv_exchange(struct vm_area_struct *vma, struct file *segment)
{
	struct shm_file_data *data = vma->vm_file->private_data;

	data->vm_ops = &memory_vm_ops;
	lead_to(vma->vm_file, segment);
	vma->vm_private_data = get_file(segment);
	take_over(vma);
}

/*
 * Finds a part of what the caller has attached at `address`, and of which shmdt(2) does not know. The first call sets
 * `attached`, with a reference, and later calls find only parts of the same attachment.
 */
bool ssi_sysv_next_part(u64 address, struct file **attached, u64 *start, u64 *end)
{
	VMA_ITERATOR(vmi, current->mm, address);
	struct vm_area_struct *vma;

	if (mmap_read_lock_killable(current->mm))
		return false;
	for_each_vma(vmi, vma) {
		if (vma->vm_ops != &in_use_ops || vma->vm_start - address != (u64)vma->vm_pgoff << PAGE_SHIFT ||
		    (*attached && vma->vm_file != *attached))
			continue;
		*attached = *attached ?: get_file(vma->vm_file);
		*start = vma->vm_start;
		*end = vma->vm_end;
		break;
	}
	mmap_read_unlock(current->mm);
	return vma;
}

/* ---- The kernel's file of the memory, to which each attachment passes its calls on. ---- */

/* Opens the segment for such a call. NULL: the memory has stayed what it was. */
static struct file *open_segment(struct file *memory, int flags)
{
	struct ssi_alias *a __free(alias) = ssi_alias_of_inode(file_inode(memory));
	const int is_live = a ? ssi_alias_wait(a) : 0;
	struct file *f = is_live > 0 ? dentry_open(&a->segment, flags | O_LARGEFILE, current_cred()) : ERR_PTR(is_live);

	return f == ERR_PTR(-ESTALE) ? ERR_PTR(-EIDRM) : f;
}

static int map(struct vm_area_desc *desc)
{
	struct file *attached = desc->vm_file, *segment;

	/* See destroy_if_unused(). */
	if (!attached)
		return -EINVAL;
	segment = open_segment(desc->file, attached->f_flags & O_ACCMODE);
	if (IS_ERR_OR_NULL(segment))
		return segment ? PTR_ERR(segment) : ssi_tmpfs_fops->mmap_prepare(desc);
	if (attached->f_mapping != segment->f_mapping) {
		/* mmap_region() has counted a writer, and takes it back from whatever pages the file has then. */
		if (vma_desc_test_all(desc, VMA_SHARED_BIT, VMA_MAYWRITE_BIT)) {
			mapping_unmap_writable(attached->f_mapping);
			mapping_allow_writable(segment->f_mapping);
		}
		lead_to(attached, segment);
	}
	desc->private_data = segment;
	desc->vm_ops = &memory_vm_ops;
	return 0;
}

/* For MADV_REMOVE. */
static long allocate(struct file *memory, int mode, loff_t start, loff_t length)
{
	struct file *segment __free(fput) = open_segment(memory, O_RDWR);

	if (IS_ERR_OR_NULL(segment))
		return segment ? PTR_ERR(segment) : ssi_tmpfs_fops->fallocate(memory, mode, start, length);
	return segment->f_op->fallocate(segment, mode, start, length);
}

/* For msync(2). */
static int sync(struct file *memory, loff_t start, loff_t end, int only_data)
{
	struct file *segment __free(fput) = open_segment(memory, O_RDONLY);

	return IS_ERR_OR_NULL(segment) ? PTR_ERR(segment) : segment->f_op->fsync(segment, start, end, only_data);
}

/* It has each operation that an attachment calls in a tmpfs, because a caller may look at both tables in turn. */
static const struct file_operations memory_fops = {
	.owner = THIS_MODULE,
	.mmap_prepare = map,
	.get_unmapped_area = mm_get_unmapped_area,
	.fallocate = allocate,
	.fsync = sync,
};

/* From now on, new attachments of this memory ask its alias. Returns the kernel's file of it, with a reference. */
struct file *ssi_sysv_gate(struct file *attached)
{
	struct file *memory = get_file(((struct shm_file_data *)attached->private_data)->file);
	static DEFINE_MUTEX(learning);

	scoped_guard(mutex, &learning)
		if (!attached_fops) {
			attached_fops = attached->f_op;
			attachment_fops = *attached_fops;
			attachment_fops.owner = THIS_MODULE;
			attachment_fops.mmap = map_again;
		}
	smp_store_release(&memory->f_op, fops_get(&memory_fops));
	return memory;
}

/* Ends that reference. Unless the memory has become an alias, it is as before. */
void ssi_sysv_ungate(struct file *memory, bool is_live)
{
	if (!is_live)
		replace_fops(memory, ssi_tmpfs_fops);
	fput(memory);
}
