package storage

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// A server goes on changing its files, so a second attempt at a backup cannot continue the copy of
// the first. It writes a new copy from its start, and compares each chunk with the one that was
// stored for the same place in the same file, which is its slot. Only the pieces that differ are
// uploaded. A reader gets exactly the bytes of the last attempt.

const (
	// pieceBytes is the unit of comparison. It is the size of an InnoDB page.
	pieceBytes = 16 << 10
	// slotsDir has a backupv1.ChunkDigests for each slot. No stream has such an ID.
	slotsDir = "slots"
	// A file of ownChunkBytes starts a new chunk. So does one in smallFilesPerChunk of the others.
	ownChunkBytes, smallFilesPerChunk = 1 << 20, 32
)

// resumption is the state of a Writer from ResumeWriter.
type resumption struct {
	// existing has the sorted names of the objects that earlier attempts have stored.
	existing []string
	// file is the last one that has started a chunk, and chunks counts those since.
	file   string
	chunks int
	// mu guards the fields of the stream that describe its patches.
	mu sync.Mutex
}

func (r *resumption) has(name string) bool {
	_, found := slices.BinarySearch(r.existing, name)
	return found
}

func hasBit(set []byte, n uint64) bool { return n/8 < uint64(len(set)) && set[n/8]&(1<<(n%8)) != 0 }

func withBit(set []byte, n uint64) []byte {
	for uint64(len(set)) <= n/8 {
		set = append(set, 0)
	}
	set[n/8] |= 1 << (n % 8)
	return set
}

// ResumeWriter is like NewWriter, but does not upload again what earlier writers of its kind have
// stored below dir. The caller announces each file with StartFile. Once it has chosen the stream to
// keep, it calls DeleteUnused.
func (r *Repository) ResumeWriter(ctx context.Context, dir string) (*Writer, error) {
	state := new(resumption)
	if err := Retry(ctx, func() (err error) {
		// The caller should not copy a server for a storage that only answers reads.
		if err := r.Replace(ctx, dir+"/"+slotsDir+"/begun", new(backupv1.ChunkDigests)); err != nil {
			return err
		}
		state.existing, err = r.List(ctx, dir, true)
		return err
	}); err != nil {
		return nil, err
	}
	slices.Sort(state.existing)
	w := r.NewWriter(ctx, dir)
	w.resume = state
	return w, nil
}

// StartFile tells a writer from ResumeWriter that a file of about size bytes follows. A file that
// has grown since the last attempt then does not shift the later ones within their chunks. The
// arguments affect only how much is reused, and never the contents of the stream.
func (w *Writer) StartFile(name string, size uint64) {
	// The name decides, so that all attempts choose the same small files.
	if size < ownChunkBytes && crc32.ChecksumIEEE([]byte(name))%smallFilesPerChunk != 0 {
		return
	}
	if w.current != nil {
		w.upload()
	}
	w.resume.file, w.resume.chunks = name, 0
}

// Reused returns the number of bytes that a writer from ResumeWriter has not needed to upload. It
// is safe for concurrent use.
func (w *Writer) Reused() uint64 {
	w.resume.mu.Lock()
	defer w.resume.mu.Unlock()
	return w.stream.GetReusedBytes()
}

// nextSlot returns the name of the slot of the next chunk.
func (w *Writer) nextSlot() string {
	h := hmac.New(sha256.New, w.repo.codec.nameKey)
	h.Write(fmt.Appendf(nil, "%s\x00%s\x00%d", w.dir, w.resume.file, w.resume.chunks))
	w.resume.chunks++
	return fmt.Sprintf("%s/%.16x", slotsDir, h.Sum(nil))
}

func digestsOf(data []byte) (digests []byte) {
	for piece := range slices.Chunk(data, pieceBytes) {
		sum := sha256.Sum256(piece)
		digests = append(digests, sum[:]...)
	}
	return digests
}

// putResumable stores chunk n as a patch of the chunk in its slot, or else whole.
func (w *Writer) putResumable(n uint64, slot string, c *chunk) error {
	digests := digestsOf(c.data)
	if w.resume.has(slot) {
		earlier := new(backupv1.ChunkDigests)
		err := Retry(w.ctx, func() error { return w.repo.Get(w.ctx, w.dir+"/"+slot, earlier) })
		if IsUnavailable(err) {
			return err
		}
		// A damaged description only costs the upload of the chunk.
		if err == nil && w.resume.has(chunkName(earlier.GetStream(), earlier.GetChunk())) {
			// A larger patch would keep a chunk in the storage that is mostly out of date.
			if patch := diff(c.data, digests, earlier); len(patch.GetData()) <= len(c.data)/2 {
				w.stored.Add(earlier.GetStoredBytes())
				return w.putPatch(n, patch, &c.buffers)
			}
		}
	}
	size, err := w.put(n, c.data, &c.buffers)
	if err != nil {
		return err
	}
	stored := &backupv1.ChunkDigests{Stream: w.stream.Id, Chunk: &n, StoredBytes: new(uint64(size)), Digests: digests}
	return Retry(w.ctx, func() error { return w.repo.Replace(w.ctx, w.dir+"/"+slot, stored) })
}

// diff returns the patch that turns an earlier chunk into data, which has the given digests.
func diff(data, digests []byte, earlier *backupv1.ChunkDigests) *backupv1.Patch {
	sum := sha256.Sum256(digests)
	p := &backupv1.Patch{Stream: earlier.Stream, Chunk: earlier.Chunk, Size: new(uint32(len(data))), Digest: sum[:]}
	old := earlier.GetDigests()
	for i := 0; i*pieceBytes < len(data); i++ {
		from, to := i*sha256.Size, (i+1)*sha256.Size
		if to > len(old) || !bytes.Equal(old[from:to], digests[from:to]) {
			p.Changed = withBit(p.Changed, uint64(i))
			p.Data = append(p.Data, data[i*pieceBytes:min((i+1)*pieceBytes, len(data))]...)
		}
	}
	return p
}

func (w *Writer) putPatch(n uint64, p *backupv1.Patch, buf *buffers) error {
	data, err := proto.Marshal(p)
	if err != nil {
		return err
	}
	if _, err := w.put(n, data, buf); err != nil {
		return err
	}
	w.resume.mu.Lock()
	defer w.resume.mu.Unlock()
	s := w.stream
	if s.Reused == nil {
		s.Reused = map[string][]byte{}
	}
	s.Patched = withBit(s.Patched, n)
	s.Reused[p.GetStream()] = withBit(s.Reused[p.GetStream()], p.GetChunk())
	s.ReusedBytes = new(s.GetReusedBytes() + uint64(p.GetSize()) - uint64(len(p.GetData())))
	return nil
}

// getChunk returns the contents of chunk n. It uses the memory of buf, which must be empty.
func (r *Repository) getChunk(
	ctx context.Context, dir string, s *backupv1.Stream, n uint64, buf []byte,
) ([]byte, error) {
	key := chunkKey(dir, s, n)
	if !hasBit(s.GetPatched(), n) {
		return r.get(ctx, key, buf)
	}
	p := new(backupv1.Patch)
	if err := r.Get(ctx, key, p); err != nil {
		return nil, err
	}
	data, err := r.get(ctx, dir+"/"+chunkName(p.GetStream(), p.GetChunk()), buf)
	if err != nil {
		return nil, err
	}
	if data, err = applyPatch(data, p); err != nil {
		return nil, errcode.Wrap(errcode.BackupDamaged, err, key)
	}
	return data, nil
}

// applyPatch overwrites the contents of the patch's earlier chunk, and returns the result.
func applyPatch(data []byte, p *backupv1.Patch) ([]byte, error) {
	size := int(min(p.GetSize(), ChunkBytes))
	data = append(data, make([]byte, max(0, size-len(data)))...)[:size]
	rest := p.GetData()
	for i := 0; i*pieceBytes < size; i++ {
		if hasBit(p.GetChanged(), uint64(i)) {
			rest = rest[copy(data[i*pieceBytes:min((i+1)*pieceBytes, size)], rest):]
		}
	}
	if sum := sha256.Sum256(digestsOf(data)); !bytes.Equal(sum[:], p.GetDigest()) {
		return nil, errors.New("it does not fit the chunk that it changes")
	}
	return data, nil
}

// DeleteUnused deletes everything below dir that a stream does not need, apart from the object
// with the name keep. No other stream there can be read or resumed afterward.
func (r *Repository) DeleteUnused(ctx context.Context, dir string, s *backupv1.Stream, keep string) error {
	names, err := r.List(ctx, dir, false)
	for _, name := range names {
		switch needed := s.GetReused()[name]; {
		case err != nil, name == keep, name == s.GetId():
		case needed == nil:
			err = r.DeleteDir(ctx, dir+"/"+name)
		default:
			err = r.deleteChunksExcept(ctx, dir+"/"+name, needed)
		}
	}
	return err
}

func (r *Repository) deleteChunksExcept(ctx context.Context, dir string, needed []byte) error {
	names, err := r.List(ctx, dir, true)
	if err != nil {
		return err
	}
	var keys []string
	for _, name := range names {
		if n, err := strconv.ParseUint(name, 10, 64); err != nil || !hasBit(needed, n) {
			keys = append(keys, dir+"/"+name)
		}
	}
	if d, ok := r.store.(directory); ok {
		if err := d.deleteUnfinished(dir); err != nil {
			return r.unavailable(err)
		}
	}
	return r.Delete(ctx, keys...)
}
