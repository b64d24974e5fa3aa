// Package clonestream records what MySQL's clone plugin sends to a recipient, and plays that to
// another server later. It thus copies a running server without using its disk.
//
// The servers do all the work of a clone. This package reads only what it needs to acknowledge each
// stage and to check the names of the files. See docs/design/backups.md.
//
// A recording is a sequence of the donor's responses, each after its length in four big-endian
// bytes. It starts with the locator and ends with the response that completes the copy.
package clonestream

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// ErrMalformed means that a response is not known to be safe for a recipient.
var ErrMalformed = errors.New("the clone has an unknown format")

// comClone hands a connection over to the plugin, until commandExit.
const comClone = 0x20

// Commands and responses of the plugin. Every packet has the sequence number 0.
const (
	commandInit, commandExecute, commandAck, commandExit = 1, 4, 5, 6

	responseLocator, responseDescriptor, responseData = 1, 2, 3
	responseSetting, responseComplete, responseError  = 5, 99, 100

	// maxResponseBytes is far above the few megabytes that a donor sends at once.
	maxResponseBytes = 128 << 20
	// engineInnoDB is the number by which the protocol names the storage engine.
	engineInnoDB = 12
)

// A descriptor starts with its version, length and kind in four bytes each. Its numbers are
// big-endian, unlike those around it.
const (
	descriptorVersion = 100

	kindLocator, kindTask, kindStage, kindFile, kindData = 1, 2, 3, 4, 5

	// descriptorAt is the offset of a descriptor in its response. The other offsets count from
	// there.
	descriptorAt                                   = 3
	kindAt, stageAt                                = 8, 12
	fileSizeAt, fileIndexAt, nameLengthAt, nameAt  = 16, 46, 58, 62
	dataFileAt, dataOffsetAt                       = 28, 36
	locatorBytes, taskBytes, stageBytes, dataBytes = 34, 24, 46, 52

	// The donor sends all files, then the pages that have changed meanwhile, and then its redo log.
	stageFiles, stagePages, stageDone = 2, 3, 5
	// The last byte of a stage's descriptor has these flags.
	flagStart, flagAck = 1, 2
)

// descriptor is what this package reads of a descriptor.
type descriptor struct {
	kind, stage uint32
	// starts is true at the start of a stage, and for the data at the start of a file.
	starts bool
	// file is the index of a file. A descriptor of kindFile also has its name and its size in
	// bytes.
	file uint32
	name string
	size uint64
}

// inspect checks a response to commandExecute, and decodes it if it is a descriptor.
func inspect(response []byte) (d descriptor, _ error) {
	if len(response) > 0 && (response[0] == responseData || response[0] == responseComplete) {
		return d, nil
	}
	isDescriptor := bytes.HasPrefix(response, []byte{responseDescriptor, engineInnoDB, 0})
	if !isDescriptor || len(response) < descriptorAt+taskBytes {
		return d, fmt.Errorf("%w: a response starts with %.3x", ErrMalformed, response)
	}
	raw := response[descriptorAt:]
	number := func(at int) uint32 { return binary.BigEndian.Uint32(raw[at:]) }
	d.kind, d.stage = number(kindAt), number(stageAt)
	switch {
	case number(0) != descriptorVersion:
		return d, fmt.Errorf("%w: a descriptor has version %d", ErrMalformed, number(0))
	case d.kind == kindTask:
	case d.kind == kindStage && len(raw) == stageBytes:
		d.starts = raw[stageBytes-1]&flagStart != 0
	case d.kind == kindData && len(raw) == dataBytes:
		d.file = number(dataFileAt)
		d.starts = binary.BigEndian.Uint64(raw[dataOffsetAt:]) == 0
	case d.kind == kindFile && len(raw) >= nameAt && int64(number(nameLengthAt)) <= int64(len(raw)-nameAt):
		d.file = number(fileIndexAt)
		d.size = binary.BigEndian.Uint64(raw[fileSizeAt:])
		d.name = strings.TrimSuffix(string(raw[nameAt:][:number(nameLengthAt)]), "\x00")
		return d, checkName(d.name)
	default:
		return d, fmt.Errorf("%w: a descriptor of kind %d has %d bytes", ErrMalformed, d.kind, len(raw))
	}
	return d, nil
}

// checkName rejects all but InnoDB's files in the data directory. A recipient would create any
// path, including an option file that makes it load a program.
func checkName(name string) error {
	if name == "" { // the redo log, or a file that was announced earlier
		return nil
	}
	isInnoDB := slices.Contains([]string{"", ".ibd", ".ibu"}, filepath.Ext(filepath.Clean(name)))
	if !isInnoDB || !filepath.IsLocal(name) || strings.ContainsAny(name, "\x00\\") {
		return fmt.Errorf("%w: %q is not a file of InnoDB in the data directory", ErrMalformed, name)
	}
	return nil
}

// locatorOf returns the part of the donor's last response to commandInit that identifies the copy.
// That follows the protocol's version, and has the engine, a length and a descriptor.
func locatorOf(response []byte) ([]byte, error) {
	const at = 1 + 4
	start := []byte{engineInnoDB, locatorBytes, 0, 0, 0}
	isWhole := len(response) == at+len(start)+locatorBytes
	if !isWhole || response[0] != responseLocator || !bytes.HasPrefix(response[at:], start) {
		return nil, fmt.Errorf("%w: it does not start with a locator of InnoDB", ErrMalformed)
	}
	return response[at:], nil
}
