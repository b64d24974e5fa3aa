// Package spill keeps data that a session cannot hold in memory in a temporary file.
package spill

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
)

// Buffer is a sequence of bytes whose beginning may be in a file in $TMPDIR. The zero value is
// empty and has no file. It is not safe for concurrent use.
type Buffer struct {
	// Tail has the bytes that follow those in the file. The owner appends to it.
	Tail []byte

	file    *os.File
	spilled int64
	// reserved is the size of the file, which quota has granted. Truncate does not shrink the file.
	reserved int64
	quota    *Quota
}

// Size returns the number of bytes in the file and in Tail.
func (b *Buffer) Size() int64 { return b.spilled + int64(len(b.Tail)) }

// Spilled reports whether any bytes are in the file.
func (b *Buffer) Spilled() bool { return b.spilled > 0 }

// Spill moves Tail to the file and charges q, which must be the same until Reset. It fails with
// errcode.StatementLimit if q has no room. After an error, the content is unchanged.
func (b *Buffer) Spill(q *Quota) error {
	if len(b.Tail) == 0 {
		return nil
	}
	if growth := b.Size() - b.reserved; growth > 0 {
		if err := q.reserve(growth); err != nil {
			return err
		}
		b.quota, b.reserved = q, b.Size()
	}
	if b.file == nil {
		f, err := os.CreateTemp("", "pelorus-spill-")
		if err != nil {
			return fmt.Errorf("create a temporary file; set TMPDIR to a writable directory: %w", err)
		}
		// The file has row values. Without a name, it ends with the process, even after a crash.
		if err := os.Remove(f.Name()); err != nil {
			return errors.Join(err, f.Close())
		}
		b.file = f
	}
	if _, err := b.file.WriteAt(b.Tail, b.spilled); err != nil {
		return fmt.Errorf("write a temporary file; make room in TMPDIR: %w", err)
	}
	b.spilled += int64(len(b.Tail))
	b.Tail = nil
	return nil
}

// Truncate drops the bytes beyond size, if there are any.
func (b *Buffer) Truncate(size int64) {
	if size >= b.Size() {
		return
	}
	b.spilled = min(b.spilled, size)
	b.Tail = b.Tail[:size-b.spilled]
}

// Reader returns a reader of the whole content, which must not change meanwhile.
func (b *Buffer) Reader() io.Reader {
	if b.spilled == 0 {
		return bytes.NewReader(b.Tail)
	}
	return io.MultiReader(io.NewSectionReader(b.file, 0, b.spilled), bytes.NewReader(b.Tail))
}

// Reset empties the buffer and deletes its file.
func (b *Buffer) Reset() {
	if b.file != nil {
		_ = b.file.Close() // its content is no longer needed
	}
	b.quota.release(b.reserved)
	*b = Buffer{}
}
