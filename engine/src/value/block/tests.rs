use super::*;
use crate::value::Fields;

#[test]
fn a_block_that_a_reader_has_loaded_stays_whole_while_its_cell_is_overwritten() {
    let cell = BlockCell::default();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for version in 0..150_u8 {
                let tail = vec![version; version.into()];
                let fields = Collection::Fields(Fields::from_iter([("f", &tail)]));
                let fields = (version % 3 == 0).then(|| fields.into());
                let block = RecordBlock::new(version.into(), 5, b"name", &tail, fields);
                cell.store((version % 7 > 0).then_some(block), &EpochGuard::pin());
            }
        });
        let load = |_| cell.load(&EpochGuard::pin()).map(|block| block.clone());
        for block in (0..150).filter_map(load) {
            block.set_expiry(1);
            assert_eq!((block.name(), block.tag()), (&b"name"[..], 5));
            let fields = block.collection().map(Collection::to_fields);
            let field = fields.as_ref().and_then(|fields| fields.get(b"f"));
            assert_eq!(field, (block.version() % 3 == 0).then(|| block.tail()));
            assert_eq!(block.tail(), vec![block.version() as u8; block.version() as usize]);
        }
    });
}

#[test]
fn only_an_unshared_block_of_the_same_size_class_is_overwritten() {
    let build = |len: usize| RecordBlock::new(len as u64, 1, b"name", &vec![len as u8; len], None);
    for len in (0..TAIL_BYTES_MAX).step_by(if cfg!(miri) { 997 } else { 1 }) {
        let source = build(len + 1);
        let mut block = build(len);
        let needed_len = size_of::<BlockHead>() + 4 + len;
        assert!(block.allocated_len() - needed_len <= (needed_len / 32).max(7));

        let reader = block.clone();
        assert!(!block.try_overwrite(&source));
        drop(reader);
        let fits = block.allocated_len() == source.allocated_len();
        assert_eq!(block.try_overwrite(&source), fits);
        let expected = build(if fits { len + 1 } else { len });
        assert_eq!((block.version(), block.tail()), (expected.version(), expected.tail()));
    }
}
