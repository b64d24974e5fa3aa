package budget

// Retained tracks memory that a session keeps between commands, such as the text of prepared
// statements, and reserves it from an Account. It is not safe for concurrent use.
type Retained struct {
	account   *Account
	allowance int
	bytes     int
	reserved  int
}

// NewRetained creates an empty tracker. The first allowance bytes need no reservation.
func NewRetained(a *Account, allowance int) Retained {
	return Retained{account: a, allowance: allowance}
}

// Reserved returns the number of bytes reserved from the account.
func (h *Retained) Reserved() int { return h.reserved }

// Add counts n more bytes. Bytes beyond the allowance are reserved at least 1 MiB at a time,
// without waiting. On failure it returns errcode.MemoryLimit and counts nothing.
func (h *Retained) Add(n int) error {
	const step = 1 << 20
	if needed := h.bytes + n - h.allowance - h.reserved; needed > 0 {
		needed = max(needed, step)
		if err := h.account.TryReserve(needed); err != nil {
			return err
		}
		h.reserved += needed
	}
	h.bytes += n
	return nil
}

// Remove subtracts n bytes and releases any reserved memory that is no longer needed.
func (h *Retained) Remove(n int) {
	h.bytes -= n
	if surplus := min(h.reserved, h.reserved+h.allowance-h.bytes); surplus > 0 {
		h.account.Release(surplus)
		h.reserved -= surplus
	}
}
