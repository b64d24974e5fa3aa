package redo

import (
	"bytes"
	"crypto/aes"
	"slices"
	"testing"
)

func TestSealRepeatsNoBlock(t *testing.T) {
	for _, size := range []int{1000, 6 << 16, 6<<16 + 6, 2 << 20} {
		sealed, err := seal(make([]byte, aes.BlockSize), bytes.Repeat([]byte("x"), size))
		if err != nil {
			t.Fatal(err)
		}
		seen := map[string]bool{}
		for block := range slices.Chunk(sealed, aes.BlockSize) {
			seen[string(block)] = true
		}
		if blocks := len(sealed) / aes.BlockSize; len(seen) != blocks {
			t.Errorf("a text of %d bytes has %d different blocks among %d", size, len(seen), blocks)
		}
	}
}
