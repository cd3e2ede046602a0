__all__ = ['ttypes', 'constants', 'Store']
