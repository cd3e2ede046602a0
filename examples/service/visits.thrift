/** Counts page visits. Each page is counted by the node that owns its name on the hash ring. */
include "locator.thrift"

/** The node does not own a page, and has changed nothing. The caller tries again when the rings agree. */
exception NotOwner {}

service Visits extends locator.Locator {
    /** Counts a visit and returns the total for the page. Any node accepts this call. */
    i64 visit(1: string page),
    /** Counts a visit on this node, without forwarding it. Nodes call this on the owner of the page. */
    i64 count(1: string page) throws (1: NotOwner refusal),
    /** Takes over the tallies of these pages from their previous owner. A repeated call does no harm. */
    void take(1: map<string, map<string, i64>> pages) throws (1: NotOwner refusal),
}
