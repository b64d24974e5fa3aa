package backupkey

import "slices"

// encodeBech32 returns the encoding of BIP 173. Package age can create an identity only from that
// form, and does not export its encoder. prefix must be in lower case.
func encodeBech32(prefix string, data []byte) string {
	const alphabet, groupBits, checksumGroups = "qpzry9x8gf2tvdw0s3jn54khce6mua7l", 5, 6
	const groupMask = 1<<groupBits - 1
	// The data is cut into groups of five bits, of which the last is padded with zeros.
	groups := make([]byte, (8*len(data)+groupBits-1)/groupBits)
	for bit := range 8 * len(data) {
		value := data[bit/8] >> (7 - bit%8) & 1
		groups[bit/groupBits] |= value << (groupBits - 1 - bit%groupBits)
	}

	// The checksum covers the high bits of the prefix, a zero, its low bits, and the data.
	var high, low []byte
	for _, c := range []byte(prefix) {
		high = append(high, c>>groupBits)
		low = append(low, c&groupMask)
	}
	generator := [...]uint32{0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3}
	remainder := uint32(1)
	for _, group := range slices.Concat(high, []byte{0}, low, groups, make([]byte, checksumGroups)) {
		overflow := remainder >> 25
		remainder = remainder&(1<<25-1)<<groupBits ^ uint32(group)
		for i, term := range generator {
			remainder ^= term * (overflow >> i & 1)
		}
	}
	for i := checksumGroups - 1; i >= 0; i-- {
		groups = append(groups, byte((remainder^1)>>(groupBits*i))&groupMask)
	}

	text := []byte(prefix + "1")
	for _, group := range groups {
		text = append(text, alphabet[group])
	}
	return string(text)
}
