// Package storagetest has backup stores for tests.
package storagetest

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/pelorusdb/pelorus/internal/storage"
)

// Memory is a storage.Store in memory. The zero value is empty.
type Memory struct {
	mu      sync.Mutex
	objects map[string][]byte
}

// Put implements storage.Store.
func (m *Memory) Put(_ context.Context, key string, data []byte, replace bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.objects == nil {
		m.objects = map[string][]byte{}
	}
	if m.objects[key] != nil && !replace {
		return storage.ErrExists
	}
	m.objects[key] = bytes.Clone(data)
	return nil
}

// Get implements storage.Store.
func (m *Memory) Get(_ context.Context, key string) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.objects[key] == nil {
		return nil, storage.ErrNotFound
	}
	return bytes.Clone(m.objects[key]), nil
}

// List implements storage.Store.
func (m *Memory) List(_ context.Context, dir string, recursive bool) (names []string, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	prefix := strings.TrimPrefix(dir+"/", "/")
	for key := range m.objects {
		if name, isBelow := strings.CutPrefix(key, prefix); isBelow {
			if !recursive {
				name, _, _ = strings.Cut(name, "/")
			}
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// Delete implements storage.Store.
func (m *Memory) Delete(_ context.Context, key string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.objects, key)
	return nil
}

// Counted counts the reads of a store.
type Counted struct {
	storage.Store
	// Requests counts a listing once for each page of 1,000 names, as S3 does.
	Requests atomic.Int64
}

// Get implements storage.Store.
func (c *Counted) Get(ctx context.Context, key string) ([]byte, error) {
	c.Requests.Add(1)
	return c.Store.Get(ctx, key)
}

// List implements storage.Store.
func (c *Counted) List(ctx context.Context, dir string, recursive bool) ([]string, error) {
	names, err := c.Store.List(ctx, dir, recursive)
	c.Requests.Add(1 + int64(len(names))/1000)
	return names, err
}
